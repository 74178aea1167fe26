"""Generated families ask before they undo their steps, while an operator answers, cancels and requeues.

`DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

import logging
from collections import Counter
from collections.abc import Callable
from functools import cache
from typing import Any, Final

import pytest

from dura import Dura
from simulations.orders.asking import judge, operate, source_of
from simulations.workflows.ledger import Entry
from support.postgres.server import LocalServer
from support.runner.searching import batches
from support.stores.counts import Count

pytestmark = [pytest.mark.search, pytest.mark.slow]

SEEDS: Final = 60
SERVER_SEEDS: Final = 10
LOST_UNDO_STEP: Final = range(3636, 3637)
"""After `again`, a task is cancelled during the retries of a step above its undo step."""
SAMPLES: Final = range(60)
"""The seeds whose ledgers are falsified to test the judge."""


@pytest.fixture(autouse=True)
def quiet(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL, "dura")  # Or the logs of all failing steps would bury the report.


@pytest.mark.parametrize("seeds", batches(range(SEEDS), LOST_UNDO_STEP))
def test_no_accident_is_undone_unasked_and_no_undo_step_is_lost(
    seeds, server: LocalServer | None, count: Count
) -> None:
    kinds: Counter[str] = Counter()
    for seed in seeds if server is None else seeds[:SERVER_SEEDS]:
        ledger = operate(seed, server)
        if faults := judge(ledger):
            again = f"DURA_TEST_SEEDS={seed} pytest tests/simulations/orders/test_asking.py{' --postgres' * bool(server)}"
            pytest.fail(
                "\n".join([again, *faults, "", source_of(seed), "", *map(str, ledger)]), pytrace=False
            )
        kinds.update(entry.kind for entry in ledger)
    count("families that ask before undo", kinds["end"])
    count("questions before undo steps", kinds["question"])


@cache
def sample(seed: int) -> list[Entry]:
    return operate(seed)


def rules_broken_by(falsify: Callable[[Entry], Entry | None]) -> set[str]:
    ledgers = (list(filter(None, map(falsify, sample(seed)))) for seed in SAMPLES)
    return {fault.partition(":")[0] for ledger in ledgers for fault in judge(ledger)}


def changing(kind: str, **fields: object) -> Callable[[Entry], Entry]:
    return lambda entry: entry._replace(**fields) if entry.kind == kind else entry


def test_the_judge_finds_wrong_questions_and_wrong_effects() -> None:
    assert rules_broken_by(lambda entry: entry) == set()
    cases = {
        "a task is undone after the answer again": ("unasked", changing("decision", name="again")),
        "a refusal asks": ("question", changing("raise", value="GiveUp")),
        "a task goes on after the answer fail": ("fail", changing("decision", name="fail")),
        "a task does not resume": ("again", lambda entry: None if entry.kind == "run" else entry),
        "a child is cancelled without the option": ("spared", changing("option", value=False)),
        "an undo step is left out": ("missing", changing("effect", name="step")),
    }
    assert [what for what, (rule, falsify) in cases.items() if rule not in rules_broken_by(falsify)] == []


def test_the_judge_finds_a_child_that_outlives_the_undoing(monkeypatch: pytest.MonkeyPatch) -> None:
    def without_the_option(path: str, **options: Any) -> Dura:
        return Dura(path, **options | {"undo_cancels_children": False})

    monkeypatch.setattr("simulations.operators.operating.Dura", without_the_option)
    assert any(fault.startswith("child") for seed in range(0, SEEDS, 3) for fault in judge(operate(seed)))
