"""The engine and the reference model agree after any sequence of calls.

`make soak` tries new and longer sequences. A failing example is printed as the calls that reproduce it.
"""

import faulthandler
import logging
import os
import sys
from collections import Counter
from typing import Final

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test

from simulations.reference_model.machine import Machine
from support.runner.searching import SOAK
from support.stores.counts import Count
from support.stores.stores import Address, NewStore, rounds

pytestmark = [pytest.mark.search, pytest.mark.server, pytest.mark.slow, pytest.mark.release]

_ENGINE: Final = "hypothesis.internal.conjecture.engine"
_ANY: Final = settings(
    deadline=None,
    suppress_health_check=list(HealthCheck),
    print_blob=True,
    report_multiple_bugs=False,
    phases=[Phase.reuse, Phase.generate, Phase.shrink],
)
_QUICK: Final = settings(_ANY, max_examples=25, stateful_step_count=40, derandomize=True, database=None)
_SOAK: Final = settings(
    _ANY, max_examples=int(os.environ.get("DURA_TEST_EXAMPLES", "100")), stateful_step_count=60
)


def test_engine_and_model_agree(
    path: Address,
    new_store: NewStore,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    count: Count,
) -> None:
    caplog.set_level(logging.ERROR, logger="dura")
    monkeypatch.setattr(f"{_ENGINE}.MAX_SHRINKING_SECONDS", 60)
    # Most of its examples would be an earlier one with some choices doubled: here new ones find more.
    monkeypatch.setattr(f"{_ENGINE}.ConjectureRunner.generate_mutations_from", lambda runner, data: None)
    faulthandler.cancel_dump_traceback_later()
    # A few waiters of an event are very many.
    monkeypatch.setattr("dura.store.waits.events._WAKE_BATCH", 2)
    monkeypatch.setattr("dura.store.claims.claim_runs.token_step", lambda: 1)
    done: Counter[str] = Counter()
    profile = _SOAK if SOAK else _QUICK
    profile = settings(profile, max_examples=rounds(path, profile.max_examples))
    # Hypothesis documents that any function that makes a machine will do.
    run_state_machine_as_test(lambda: Machine(path, new_store, done), settings=profile)  # type: ignore[arg-type]
    machines = done.pop("machines")
    count("stores compared with the model", machines)
    count("calls compared with the model", done.total())
    sys.stdout.write(f"engine and model agreed on {done.total()} calls in {machines} stores: {dict(done)}\n")
