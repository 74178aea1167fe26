"""Runs a generated family with irreversible steps and deadlines, and judges its ledger without reading the store.

The operator requeues and cancels at random, also inside steps. A step that raises `TimeoutError` has had its effect, and only its reply is lost.
The ledger has the entries of `operators/plan_oracle.py`.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from dura import GiveUp, Monitor
from dura.actions.action import Target
from dura.actions.cancel import Cancel
from dura.actions.requeue import Requeue
from dura.base.reserved_names import UNDO_QUESTION
from dura.records import OpenQuestion, TaskDetail, Want
from simulations.operators.families import generate
from simulations.operators.operating import World
from simulations.orders.owing import named_in, silent_losses
from simulations.workflows.ledger import Entry
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on

HARMLESS: Final = frozenset({"undone", "kept", "reported"})
"""The verdicts of `judge` that are not faults."""

_MOST_ANSWERS: Final = 4


def source_of(seed: int) -> str:
    return generate(seed, undoing=1, has_timeouts=True, irreversible=0.4, early=0.4)


def asks_before_undo(seed: int) -> bool:
    return seed % 4 != 3


def operate(source: str, seed: int, server: LocalServer | None = None) -> list[Entry]:
    with sandbox_on(server) as sandbox:
        sandbox.run_schedules = False
        random = Random(f"irreversible {seed}")
        world = _World(source, sandbox, random, ask_before_undo=asks_before_undo(seed), attempts=1)
        world.source = source
        world.disturb()
        world.settle()
        world.look()
        assert world.app.engine.check() == ()
        return world.ledger


def judge(source: str, ledger: Sequence[Entry], *, asks: bool = True) -> Iterator[str]:
    """Yield what has become of each undo step that was due: `undone`, `kept` or `reported`, or else a fault."""
    family = _Family(source, ledger)
    states = {each.job: each.name for each in ledger if each.kind == "state"}
    yield from (f"stuck: {task} never ends" for task, state in states.items() if state == "live")
    yield from silent_losses(ledger)
    abandoned = {each.job for each in ledger if each.kind == "abandoned"}
    lives = Counter(each.job for each in ledger if each.name in ("live", "again"))
    repaired = {task for task, count in lives.items() if count > 1}
    for task, undo in sorted({(each.job, each.name) for each in ledger if each.kind == "owes"}):
        if not undo.startswith("undo"):
            continue
        calls = [each.name for each in ledger if (each.kind, each.job) == ("call", task)]
        effects = list(family.effects_after(task, undo))
        if undo in calls:
            steps = [ledger[at].name for at in effects]
            yield f"both: {task} calls {undo} in spite of {steps}" if steps else "undone"
        elif states[task] != "completed" and task not in abandoned:
            if effects:
                yield "kept"
            elif task in repaired and undo in named_in(ledger, task, "undo_left", "UndoFailed"):
                yield "reported"
            elif (
                not asks and family.has_left_handler(task) and undo in named_in(ledger, task, "irreversible")
            ):
                yield "reported"  # Only a person could place that undo step before or after the handler's step.
            else:
                yield f"missing: {task} has ended without {undo}"


class _Family:
    """Tells from the source which irreversible effects lie after an undo step."""

    def __init__(self, source: str, ledger: Sequence[Entry]) -> None:
        self._lines, self._ledger = source.splitlines(), ledger
        self._steps = set(re.findall(r"Step\('(\w+)'[^)]*irreversible", source))
        self._born = {each.job: each for each in ledger if each.kind == "born"}

    def effects_after(self, task: str, undo: str) -> Iterator[int]:
        """Yield the place of each in the ledger."""
        # A step that is retried after its handler has registered an undo step stands above that undo step.
        last_owed = max(
            at
            for at, each in enumerate(self._ledger)
            if (each.kind, each.name, each.job) == ("owes", undo, task)
        )
        for at, entry in enumerate(self._ledger):
            if entry.name in self._steps and (entry.kind == "effect" or entry.value == "TimeoutError"):
                owner, call = entry.job, entry.name
                # The child of an undo step or of `on_exit` is independent.
                while owner != task and owner in self._born and not self._is_independent(owner):
                    owner, call = self._born[owner].value.parent, self._born[owner].name
                line = self._line(call) if owner == task else 0
                is_later = line > self._line(undo) or (entry.job == task and at > last_owed)
                if is_later and "on_failure" not in self._lines[line]:
                    yield at

    def has_left_handler(self, task: str) -> bool:
        """Whether an irreversible step has handled the failure of a step or child that has later succeeded."""
        effects = [each for each in self._ledger if (each.kind, each.job) == ("effect", task)]
        results = [each for each in self._ledger if (each.kind, each.job) == ("sees", task)]
        finished = {each.name for each in (*effects, *results)}
        return any(each.name in self._steps and each.value["handles"] in finished for each in effects)

    def lineage(self, task: str) -> Iterator[str]:
        """Yield a task and its ancestors."""
        while task in self._born:
            yield task
            task = self._born[task].value.parent

    def _is_independent(self, task: str) -> bool:
        return self._born[task].value.step.startswith(("undo", "exit"))

    def _line(self, name: str) -> int:
        return next(number for number, line in enumerate(self._lines) if repr(name) in line)


class _World(World):
    source: str

    def deadline(self) -> int | None:
        return self.random.choice((None, None, None, 250, 4000, 8000))

    def error_of(self, step: str) -> Exception:
        # A step always fails in the same way, since a `GiveUp` says that no attempt has had an effect.
        return Random(self.source + step).choice((GiveUp, GiveUp, ConnectionError, TimeoutError))(step)

    def act_at_random(self) -> None:
        if (ended := self._resumable()) and self.random.random() < 0.8:
            self.act(Requeue(target=Target(task_id=self.random.choice(ended))))
        elif (live := self.having("live")) and self.random.random() < 0.2:
            self.cancel(live)

    def _resumable(self) -> list[str]:
        """Return the tasks that have failed or were cancelled, except those with an ancestor that was undone."""
        family = _Family(self.source, self.ledger)
        undone = {each.job for each in self.ledger if each.kind == "call" and each.name.startswith("undo")}
        ended = self.having("failed", "cancelled")
        return [each for each in ended if (undone - {each}).isdisjoint(family.lineage(each))]

    def cancel(self, live: list[str]) -> None:
        self.act(Cancel(target=Target(task_id=self.one_of(live))))

    def answer(self, asked: OpenQuestion) -> None:
        """The operator finds out whether a reply was lost, and never claims that such a step has not happened."""
        self.look()
        task, family = asked.task_id, _Family(self.source, self.ledger)
        is_lost = any(
            self.ledger[at].kind == "raise"
            for undo in self.steps_of(task, "owes")
            for at in family.effects_after(task, undo)
        )
        doubted = asked.question.partition("?")[0] if asked.question.startswith("Has ") else ""
        is_lost |= any(  # The task's ancestors rely on this answer too.
            each.value == "TimeoutError"
            and (repr(each.name) if each.job == task else f"{each.name!r} of task {each.job} ") in doubted
            for each in self.ledger
        )
        is_tired = sum((each.kind, each.job) == ("decision", task) for each in self.ledger) >= _MOST_ANSWERS
        # Nor does the operator resume a task after dura has said that its parent was undone.
        is_tired |= asked.step == UNDO_QUESTION and self._page_of(task).undone_parent is not None
        is_tired |= not self.can_resume(task)
        if is_lost and is_tired:
            self.write("abandoned", job=task)
            self.act(Cancel(target=Target(task_id=task), undo=False, children=False))
            return
        gives_up = asked.step == UNDO_QUESTION and not is_lost and (is_tired or self.random.random() < 0.6)
        self.write("decision", answer := "fail" if gives_up else "again", asked.question, task)
        self.app.answer(task, answer, question=asked, allow="*")

    def _page_of(self, task: str) -> TaskDetail:
        with Monitor(self.app.engine.database.address) as monitor:
            return monitor.snapshot(Want(task_id=task)).task
