"""Counts how often the functions of a generated family run after a cancellation.

Each run repeats the code between the steps. The ledger has the entries of `operators/plan_oracle.py`.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import takewhile
from random import Random

from dura.actions.cancel import Cancel
from dura.base.reserved_names import UNDO_QUESTION
from dura.records import OpenQuestion
from dura.records.action_previews import Fate
from simulations.operators.families import generate
from simulations.operators.operating import World
from simulations.orders.owing import silent_losses
from simulations.workflows.ledger import Entry
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on


def source_of(seed: int) -> str:
    return generate(seed, undoing=0.2, loops=0.4, early=0.4)


def operate(seed: int, server: LocalServer | None = None) -> list[Entry]:
    """Return the ledger of a family that also works, and is cancelled, between its steps."""
    with sandbox_on(server) as sandbox:
        sandbox.run_schedules = False
        world = _World(source_of(seed), sandbox, Random(f"bodies {seed}"))
        world.disturb()
        world.settle()
        assert world.app.engine.check() == ()
        return world.ledger


def judge(source: str, ledger: Sequence[Entry]) -> Iterator[str]:
    """Yield what each cancelled task has done: `stopped`, `spared` or `replayed`, or else a fault."""
    yield from silent_losses(ledger)
    names = {each.job: each.name for each in ledger if each.kind == "born"}
    for at, task in _cancellations(ledger):
        function = next(each for each in source.split("\n\n") if f"def {names[task]}(" in each)
        if "ctx.on_" in function:
            continue  # It is replayed for its undo steps.
        before = _entries_of(task, ledger[:at])
        after = list(takewhile(lambda each: each.name != "live", _entries_of(task, ledger[at:])))
        rest_of_run = list(takewhile(lambda each: each.kind != "run", after))
        counts = Counter(each.kind for each in after)
        if _is_stepless(function, before):
            is_stopped = not (counts["item"] or counts["run"])
            yield "stopped" if is_stopped else f"unstopped: {task} goes on with {counts['item']} items"
            continue
        # A task with a step in doubt asks a person, and its last run follows the answer.
        # A further cancellation withdraws the question, and is a new reason to look for undo steps.
        counts["decision"] += sum(later > at and each == task for later, each in _cancellations(ledger))
        may_be_replayed = _may_be_replayed(function, before, rest_of_run) or _stops_at_results(after)
        if counts["run"] > may_be_replayed + counts["decision"]:
            yield f"repeated: {task} has {counts['run']} more runs after its cancellation"
        else:
            yield "replayed" if counts["run"] else "spared"


class _World(World):
    def answer(self, asked: OpenQuestion) -> None:
        if asked.step == UNDO_QUESTION:
            self.write("decision", "fail", job=asked.task_id)
        super().answer(asked)


def _cancellations(ledger: Sequence[Entry]) -> Iterator[tuple[int, str]]:
    """Yield the place in the ledger and the task, for each task that a cancellation has reached."""
    for at, entry in enumerate(ledger):
        if entry.kind == "action" and isinstance(entry.value.request, Cancel):
            for each in (entry.value.plan.task, *entry.value.plan.family):
                if each.fate not in (Fate.GOES_ON, Fate.STAYS_ENDED):
                    yield at, each.task_id


def _entries_of(task: str, ledger: Sequence[Entry]) -> list[Entry]:
    return [each for each in ledger if each.job == task and each.kind not in ("action", "refused")]


def _is_stepless(function: str, before: Sequence[Entry]) -> bool:
    """Whether the task is in its first execution, in a loop above all steps, waits and spawns."""
    is_first = [each.kind for each in before if each.kind != "item"] == ["born", "state", "run"]
    return (
        is_first and before[-1].kind == "item" and "ctx." not in function.partition(repr(before[-1].name))[0]
    )


def _may_be_replayed(function: str, before: Sequence[Entry], rest_of_run: Sequence[Entry]) -> bool:
    """False if an execution was under way, and has learnt that the task has no undo step."""
    kinds = {each.kind for each in rest_of_run}
    if before[-1].kind not in ("call", "item") or "fails" in kinds:
        return True
    # After a requeue, an earlier run may have come further. An async function may have other branches.
    this_run = [*takewhile(lambda each: each.kind != "run", reversed(before)), *rest_of_run]
    return ("stops" in kinds and function.startswith("async")) or not _calls(before) <= _calls(this_run)


def _stops_at_results(after: Sequence[Entry]) -> bool:
    """Whether the run stops at children that have completed, so that an undo step for their work may follow."""
    rest_of_run = list(takewhile(lambda each: each.kind != "run", after))
    if [each.kind for each in rest_of_run[-2:]] != ["asks", "stops"]:
        return False
    return any((each.kind, each.name) == ("sees", rest_of_run[-2].name) for each in after[len(rest_of_run) :])


def _calls(entries: Sequence[Entry]) -> set[str]:
    return {each.name for each in entries if each.kind in ("asks", "sleeps")}
