"""An operator cancels, requeues and sets results in generated families. Each action must do what its plan has said, and nothing else.

`DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from typing import Final

import pytest

from dura.records.action_previews import Fate, TaskPlan
from simulations.operators.families import generate
from simulations.operators.operating import operate
from simulations.operators.plan_oracle import judge
from simulations.workflows.ledger import Entry
from support.postgres.server import LocalServer
from support.runner.searching import batches
from support.stores.counts import Count

pytestmark = [pytest.mark.search, pytest.mark.slow]

SEEDS: Final = 100
SERVER_SEEDS: Final = 15
PARTS: Final = 5
SAMPLES: Final = range(30)
"""The seeds whose ledgers are falsified to test the judge."""


@pytest.fixture(autouse=True)
def quiet(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL, "dura")  # Or the logs of all failing steps would bury the report.


@pytest.mark.parametrize("seeds", batches(*(range(part, SEEDS, PARTS) for part in range(PARTS))))
def test_actions_do_what_their_plans_say(seeds, server: LocalServer | None, count: Count) -> None:
    kinds: Counter[str] = Counter()
    for seed in seeds if server is None else seeds[: SERVER_SEEDS // PARTS]:
        ledger = operate(seed, server)
        if faults := judge(ledger):
            again = f"DURA_TEST_SEEDS={seed} pytest tests/simulations/operators/test_operator.py{' --postgres' * bool(server)}"
            pytest.fail("\n".join([again, *faults, "", generate(seed), "", *map(str, ledger)]), pytrace=False)
        kinds.update(entry.kind for entry in ledger)
    count("families with an operator", kinds["end"])
    count("plans compared with their effects", kinds["action"])


def test_a_replaced_child_that_was_still_being_cancelled_is_not_requeued_without_its_children():
    assert judge(operate(825231716)) == []


@pytest.mark.xfail(
    strict=True,
    raises=AssertionError,
    reason="a run records the calls that it replayed after its last failure, but not after the others",
)
def test_a_result_for_one_of_several_failed_branches_warns_of_no_step_that_ran_before_its_failure():
    assert judge(operate(453876559)) == []


@cache
def sample(seed: int) -> list[Entry]:
    return operate(seed)


def rules_broken_by(falsify: Callable[[Entry], Entry | None]) -> set[str]:
    ledgers = (filter(None, map(falsify, sample(seed))) for seed in SAMPLES)
    return {fault.partition(":")[0] for ledger in ledgers for fault in judge(ledger)}


def in_plans(falsify: Callable[[TaskPlan], TaskPlan]) -> Callable[[Entry], Entry]:
    def in_entry(entry: Entry) -> Entry:
        if entry.kind != "action":
            return entry
        plan = entry.value.plan
        wrong = replace(plan, task=falsify(plan.task), family=tuple(map(falsify, plan.family)))
        return entry._replace(value=entry.value._replace(plan=wrong))

    return in_entry


def with_fate(true: Fate, told: Fate) -> Callable[[Entry], Entry]:
    return in_plans(lambda plan: replace(plan, fate=told) if plan.fate is true else plan)


def without(kind: str, prefix: str = "") -> Callable[[Entry], Entry | None]:
    return lambda entry: None if entry.kind == kind and entry.name.startswith(prefix) else entry


def with_once(entry: Entry) -> Entry | None:
    """Say that every step has `once`, and that nobody was asked before a step ran again."""
    if entry.kind == "effect":
        return entry._replace(value=entry.value | {"once": True})
    return None if entry.kind == "answer" else entry


def with_sleeps(factor: float) -> Callable[[Entry], Entry]:
    return lambda entry: entry._replace(value=entry.value * factor) if entry.kind == "sleeps" else entry


def test_the_judge_finds_wrong_plans_and_wrong_effects() -> None:
    assert rules_broken_by(lambda entry: entry) == set()
    cases = {
        "a repeated step is not named": ("repeats", in_plans(lambda plan: replace(plan, repeated=()))),
        "a retried step is not named": ("retries", in_plans(lambda plan: replace(plan, retried=()))),
        "a handler is not named": ("handlers", in_plans(lambda plan: replace(plan, handlers=()))),
        "a wait is not named": ("reopens", in_plans(lambda plan: replace(plan, reopened=()))),
        "a kept step is named": ("asks", in_plans(lambda plan: replace(plan, repeated=plan.kept))),
        "a failure stays without advice": ("advice", in_plans(lambda plan: replace(plan, remedy=None))),
        "a delay is not named": ("early", in_plans(lambda plan: replace(plan, due_at=None))),
        "a task resumes unannounced": ("fate", with_fate(Fate.RESUMES, Fate.STAYS_ENDED)),
        "a child is spared": ("family", with_fate(Fate.UNDOES, Fate.GOES_ON)),
        "a dropped child returns": ("family", with_fate(Fate.STAYS_ENDED, Fate.RESUMES)),
        "a step with once is repeated unasked": ("once", with_once),
        "a step is passed over": ("missing", without("effect", "step")),
        "an undo step is left out": ("missing", without("effect", "undo")),
        "a sleep is cut short": ("early", with_sleeps(2)),
        "a sleep is too long": ("late", with_sleeps(0.25)),
    }
    assert [what for what, (rule, falsify) in cases.items() if rule not in rules_broken_by(falsify)] == []


def test_a_seed_always_gives_the_same_ledger() -> None:
    def outline(ledger: list[Entry]) -> list[tuple[str, str, float]]:
        """Without the ids of tasks."""
        return [(each.kind, "" if len(each.name) >= 32 else each.name, each.at) for each in ledger]

    assert [outline(operate(seed)) for seed in SAMPLES[:5]] == [outline(sample(seed)) for seed in SAMPLES[:5]]
