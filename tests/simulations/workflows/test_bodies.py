"""In generated families, a cancellation does not repeat a function that is known to have no undo steps.

`DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

import logging
from collections import Counter
from typing import Final

import pytest

from simulations.workflows.bodies import judge, operate, source_of
from support.runner.searching import batches

pytestmark = [pytest.mark.search, pytest.mark.slow]

SEEDS: Final = range(40)
RIGHT: Final = {"stopped", "spared", "replayed"}


@pytest.mark.parametrize("seeds", batches(SEEDS))
def test_a_cancelled_function_runs_again_only_to_look_for_undo_steps(
    seeds, server, count, caplog, monkeypatch
):
    caplog.set_level(logging.CRITICAL, "dura")
    # Each check reads the store, so that a ledger does not depend on the machine's speed.
    monkeypatch.setattr("dura.app.execution.failures.cancellation._READ_SECONDS", 0)
    monkeypatch.setattr("dura.app.execution.failures.cancellation.monotonic", lambda: 0.0)
    seen = Counter()
    for seed in seeds if server is None else seeds[:10]:
        source, ledger = source_of(seed), operate(seed, server)
        seen.update(judge(source, ledger))
        if faults := seen.keys() - RIGHT:
            again = f"DURA_TEST_SEEDS={seed} pytest tests/simulations/workflows/test_bodies.py"
            lines = [again + " --postgres" * bool(server), *faults, "", source, "", *map(str, ledger)]
            pytest.fail("\n".join(lines), pytrace=False)
    count("cancelled functions whose runs were counted", seen.total())
    if seeds == SEEDS and server is None:
        assert seen.keys() == RIGHT
