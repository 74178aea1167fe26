"""Runs a generated family whose tasks have `ask_before_undo`, and judges its ledger without reading the store.

With every third seed, they lack `undo_cancels_children`. With another third, some give up waiting for their children.

Most broken steps raise by accident. The operator answers, cancels and requeues at random. In the end no step fails any
more, and the operator answers `again` wherever that can help. The ledger has the entries of `operators/plan_oracle.py`, and these:

| Kind | Name | Value | Meaning |
| --- | --- | --- | --- |
| option | | true or false | Whether the tasks have `undo_cancels_children`. |
| raise | step | error | A step fails, which it does on purpose if the error is `GiveUp`. |
| question | | whether a step is in doubt | The operator sees that the task asks whether to undo its steps. |
| unreached | | | The task says that it cannot reach an undo step, and the operator lets it end without that step. |
| decision | `again` or `fail` | | The operator answers that question. |
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Final

from dura import GiveUp
from dura.actions.cancel import Cancel
from dura.base.reserved_names import UNDO_QUESTION
from dura.records import OpenQuestion
from dura.records.action_previews import Fate
from simulations.operators.families import generate
from simulations.operators.operating import World
from simulations.orders.owing import named_in, silent_losses
from simulations.workflows.ledger import Entry
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on

_ON_PURPOSE: Final = ("GiveUp", "EventTimeout")

_MOST_AGAIN: Final = 6
"""How often the operator lets one task resume after the repair. A failure that a task has handled stays stored."""


def source_of(seed: int) -> str:
    return generate(seed, undoing=0.85, has_timeouts=seed % 3 == 0, early=0.4)


def operate(seed: int, server: LocalServer | None = None) -> list[Entry]:
    """Return the ledger of a seed."""
    with sandbox_on(server) as sandbox:
        sandbox.run_schedules = False
        world = _AskingWorld(
            source_of(seed),
            sandbox,
            Random(f"asking {seed}"),
            ask_before_undo=True,
            undo_cancels_children=_cancels_children(seed),
            attempts=1,
        )
        world.write("option", value=_cancels_children(seed))
        world.disturb()
        world.repair()
        assert world.app.engine.check() == ()
        return world.ledger


def _cancels_children(seed: int) -> bool:
    return seed % 3 != 1


class _AskingWorld(World):
    def error_of(self, step: str) -> Exception:
        return (GiveUp if self.random.random() < 0.2 else ConnectionError)(f"{step} is broken")

    def act_at_random(self) -> None:
        # A family that is cancelled all the time would seldom get as far as a question.
        if not self.having("live") or self.random.random() < 0.15:
            super().act_at_random()
        else:
            self.actions_left += 1

    def answer(self, asked: OpenQuestion) -> None:
        if asked.step != UNDO_QUESTION:
            super().answer(asked)
            return
        if asked.question.startswith("Try again to undo?"):
            self.write("unreached", job=asked.task_id)
            super().answer(asked)
            return
        self.write("question", value=asked.question.startswith("Has "), job=asked.task_id)
        if self.is_repaired:
            before = sum(each.kind == "decision" and each.job == asked.task_id for each in self.ledger)
            choice = "again" if before < _MOST_AGAIN else "fail"
        else:
            choice = self.random.choice(("again", "again", "again", "fail", "cancel", "again and cancel"))
        if "again" in choice and not self.can_resume(asked.task_id):
            choice = "fail"
        if choice != "cancel":
            answer = choice.split()[0]
            self.write("decision", answer, job=asked.task_id)
            self.app.answer(asked.task_id, answer, question=asked, by="ann", allow="*")
            self.look()  # The answer may have replaced children.
        if choice == "again and cancel" and self.random.random() < 0.6:
            self.sandbox._run_one([self.app])
            self.look()
        if "cancel" in choice and self.states[asked.task_id] == "live":
            self.cancel([asked.task_id])


def judge(ledger: Sequence[Entry]) -> list[str]:
    """Return the faults, each as `rule: what has happened`."""
    court = _Court(ledger)
    for entry in ledger:
        if (read := getattr(court, f"on_{entry.kind}", None)) is not None:
            read(court.tasks.get(entry.job), entry)
    return [*court.faults, *silent_losses(ledger)]


@dataclass(eq=False)
class _Task:
    id: str
    name: str
    parent: _Task | None
    state: str = "live"
    is_cancelled: bool = False
    """Whether a cancellation may ever have reached it."""
    skips_undoing: bool = False
    """Whether a cancellation has told it to undo nothing."""
    is_told_to_fail: bool = False
    was_told_to_fail: bool = False
    """Whether the last answer was `fail`, which also decides for its parent."""
    is_repaired: bool = False
    """Whether it has been resumed. Until then, no report excuses a missing undo step."""
    must_resume: bool = False
    """Whether its function has to run because of the answer `again`."""
    error: Entry | None = None
    """The last exception of its function."""
    refusals: dict[str, bool] = field(default_factory=dict)
    """By step: whether its last failure was a `GiveUp`."""
    effects: set[str] = field(default_factory=set)
    """The steps that have had their effects."""
    finished: set[str] = field(default_factory=set)
    """Those of them that must not be called again."""
    unseen: set[str] = field(default_factory=set)
    """Those whose results the present run has not seen, and may not have stored."""
    owed: set[str] = field(default_factory=set)
    may_doubt: bool = False
    """Whether a step has failed by accident, or a cancellation may have dropped its result."""
    has_undone: bool = False
    is_independent: bool = False
    keeps_children: bool = False
    must_stop: bool = False
    """Whether an ancestor has begun to undo its steps."""


class _Court:
    def __init__(self, ledger: Sequence[Entry]) -> None:
        self.ledger = ledger
        self.faults: list[str] = []
        self.tasks: dict[str, _Task] = {}
        self.cancels_children = False

    def check(self, holds: object, rule: str, task: _Task, what: str) -> None:
        if not holds:
            self.faults.append(f"{rule}: {task.name} {what}")

    def children_of(self, task: _Task) -> list[_Task]:
        return [each for each in self.tasks.values() if each.parent is task]

    def cancel(self, task: _Task) -> None:
        task.is_cancelled = True
        for child in self.children_of(task):
            self.cancel(child)

    def may_be_on_purpose(self, task: _Task) -> bool:
        """Whether a `GiveUp`, a timeout or a cancellation is among the causes of the task's last exception."""
        if task.is_cancelled or task.was_told_to_fail or task.error is None:
            return task.is_cancelled or task.was_told_to_fail
        return task.error.name in _ON_PURPOSE or any(
            task.refusals.get(cause)
            or any(self.may_be_on_purpose(each) for each in self.children_of(task) if each.name == cause)
            for cause in task.error.value
        )

    def descendants_of(self, task: _Task) -> list[_Task]:
        children = (each for each in self.children_of(task) if not each.is_independent)
        return [each for child in children for each in (child, *self.descendants_of(child))]

    def decide_to_undo(self, task: _Task) -> None:
        if self.cancels_children and any(each.startswith("undo") for each in task.owed):
            for child in self.children_of(task):
                self.cancel(child)

    def on_option(self, _: None, entry: Entry) -> None:
        self.cancels_children = entry.value

    def on_born(self, _: None, entry: Entry) -> None:
        parent = self.tasks.get(entry.value.parent)
        self.tasks[entry.job] = task = _Task(entry.job, entry.name, parent)
        task.is_independent = entry.value.step.startswith(("undo", "exit"))
        if parent is not None:
            task.is_cancelled, task.skips_undoing = parent.is_cancelled, parent.skips_undoing

    def on_drops(self, _: _Task, entry: Entry) -> None:
        if (child := self.tasks.get(entry.name)) is not None:
            self.cancel(child)

    def on_action(self, target: _Task, entry: Entry) -> None:
        request, plan = entry.value.request, entry.value.plan
        if plan is None and isinstance(request, Cancel) and target.state != "live":
            return  # The cancellation of an ended task does nothing.
        for each in (plan.task, *plan.family):
            task = self.tasks[each.task_id]
            task.finished.difference_update(each.repeated)
            if isinstance(request, Cancel) and each.fate not in (Fate.GOES_ON, Fate.STAYS_ENDED):
                task.is_cancelled, task.keeps_children = True, not request.children
                if each.fate is Fate.CANCELLED:
                    task.skips_undoing = task.may_doubt = True
                    task.finished -= task.unseen

    def on_state(self, task: _Task, entry: Entry) -> None:
        task.is_repaired |= task.state != "live"
        task.state = entry.name
        if task.state == "live":
            return
        self.check(task.is_cancelled or not task.must_resume, "again", task, "has ended without resuming")
        self.check(
            task.is_cancelled or task.state != "cancelled", "spared", task, "is cancelled without a reason"
        )
        if task.state == "completed":
            self.check(not task.must_stop, "child", task, "has completed after its parent's undo step")
            self.check(not (task.is_told_to_fail or task.has_undone), "fail", task, "has completed")
        if not task.skips_undoing and not any(each.startswith(("undo", "exit")) for each in task.refusals):
            owed = {each for each in task.owed if task.state != "completed" or each.startswith("exit")}
            if task.is_repaired:
                owed -= named_in(self.ledger, task.id, "undo_left", "UndoFailed")
            self.check(owed <= task.effects, "missing", task, f"has ended without {owed - task.effects}")
        task.owed.clear()
        task.is_told_to_fail = False

    def on_run(self, task: _Task, entry: Entry) -> None:
        task.must_resume = False
        task.unseen.clear()
        if task.is_cancelled:
            self.decide_to_undo(task)

    def on_sees(self, task: _Task, entry: Entry) -> None:
        task.unseen.discard(entry.name)

    def on_fails(self, task: _Task, entry: Entry) -> None:
        task.error = entry
        if self.may_be_on_purpose(task):
            self.decide_to_undo(task)

    def on_owes(self, task: _Task, entry: Entry) -> None:
        task.owed.add(entry.name)
        if task.is_cancelled:
            self.decide_to_undo(task)

    def on_call(self, task: _Task, entry: Entry) -> None:
        step = entry.name
        self.check(step not in task.finished, "repeats", task, f"calls {step} again")
        if step.startswith("undo"):
            may_undo = task.has_undone or task.is_told_to_fail or self.may_be_on_purpose(task)
            self.check(may_undo, "unasked", task, f"calls {step} after an accident")
            task.has_undone = True
            for each in self.descendants_of(task):
                each.must_stop |= self.cancels_children and not task.keeps_children
        elif step.startswith("step"):
            self.check(not task.must_stop, "child", task, f"calls {step} after its parent's undo step")
            self.check(not task.has_undone, "undone", task, f"calls {step} after an undo step")
            self.check(not task.is_told_to_fail, "fail", task, f"calls {step} after that answer")

    def on_answer(self, task: _Task, entry: Entry) -> None:
        if entry.value == "again":
            task.finished.discard(entry.name)

    def on_raise(self, task: _Task, entry: Entry) -> None:
        task.refusals[entry.name] = entry.value == "GiveUp"
        task.may_doubt |= entry.value != "GiveUp"

    def on_effect(self, task: _Task, entry: Entry) -> None:
        task.effects.add(entry.name)
        task.unseen.add(entry.name)
        if not task.skips_undoing:  # Such a cancellation loses the result of the step that is executing.
            task.finished.add(entry.name)

    def on_question(self, task: _Task, entry: Entry) -> None:
        if entry.value:
            self.check(task.may_doubt, "question", task, "asks about a step without a reason")
            return
        error = task.error
        self.check(error is not None, "question", task, "asks, although it has not failed")
        if error is not None:
            is_refused = error.name in _ON_PURPOSE or any(map(task.refusals.get, error.value))
            self.check(not is_refused, "question", task, "asks after failing on purpose")

    def on_unreached(self, task: _Task, entry: Entry) -> None:
        self.check(
            task.is_repaired, "question", task, "cannot reach an undo step, although nothing has changed"
        )

    def on_decision(self, task: _Task, entry: Entry) -> None:
        task.must_resume, task.is_told_to_fail = entry.name == "again", entry.name == "fail"
        task.was_told_to_fail = task.is_told_to_fail
        task.is_repaired |= task.must_resume
        if task.is_told_to_fail:
            self.decide_to_undo(task)

    def on_end(self, task: _Task, entry: Entry) -> None:
        for each in self.tasks.values():
            self.check(each.state != "live", "missing", each, "never ends")
        self.check(
            task.state == "completed", "advice", task, f"is {task.state} after all answers and requeues"
        )
