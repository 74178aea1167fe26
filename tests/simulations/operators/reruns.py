"""Completes a generated family, reruns its first task from every step, and judges the ledger of each copy.

Each step is rerun twice. The first copy is left alone, and the second fails, is cancelled or loses its worker. A step is
always broken or never, so a copy takes the original's path. The ledger has the entries of `plan_oracle.py`, and these:

| Kind | Name | Value | Meaning |
| --- | --- | --- | --- |
| listens | step | whether a child replies | The function is about to receive a message. |
| hears | step | message or answer | The function has got this value. A reply is the id of its sender. |
| answer | step | answer | The operator answers a question. |
| fail, cancel, lose | step | | The copy is disturbed in this step, or before its first run if there is none. |
| changed | table | | The rows of the original's family differ from those before the rerun. |
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import Context as Variables
from datetime import timedelta
from inspect import iscoroutinefunction
from itertools import takewhile
from random import Random
from typing import Any, Final, NamedTuple

from dura import ActionRefused, AsyncContext, Context
from dura.actions.action import Target
from dura.actions.spawn_actions import RerunFromStep
from dura.records import OpenQuestion
from dura.records.action_previews import TaskPlan
from dura.records.constants import NOT_STEPS
from dura.testing import Sandbox
from simulations.operators.families import generate
from simulations.operators.operating import Run, World
from simulations.operators.plan_oracle import Place
from simulations.workflows.ledger import Entry
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on

MISHAPS: Final = ("fail", "cancel", "lose")

_LOOP: Final = re.compile(r"( +)run\.loop\('loop(\d+)'\)")

_RECEIVE: Final = (
    "run.hears('mail{n}', {wait}ctx.receive('mail{n}', str, topic=run.listens('mail{n}', {is_reply})))"
)

_CONVERSATIONS: Final = (
    ("run.hears('ask{n}', {wait}ctx.ask('ask{n}', 'Which one?', str))",),
    (_RECEIVE,),
    (
        "{wait}ctx.spawn(*run.child('child{n}', step='mail{n}'))",
        "with run.seeing('step{n}'): {wait}ctx.step('step{n}', run.work('step{n}'))",
        _RECEIVE,
    ),
)

_REPLIER: Final = "def child{n}(ctx, run):\n    ctx.step('reply', run.reply)"

_TABLES: Final = ("tasks", "runs", "checkpoints", "dura_messages")


class Rerun(NamedTuple):
    """A rerun and what has followed it. `plan` is None if it was refused."""

    step: str
    plan: TaskPlan | None
    original: Sequence[Entry]
    """The ledger of the original's family."""
    ledger: Sequence[Entry]
    copy_id: str = ""


def source_of(seed: int) -> str:
    """Return a family in which questions, messages and children that reply take the place of the loops."""
    family = generate(seed, undoing=0.7, irreversible=0.2 if seed % 3 == 0 else 0, loops=0.2)
    random, lines, repliers, wait = Random(seed), [], [], ""
    for line in family.splitlines():
        if line.startswith(("def ", "async def ")):
            wait = "await " if line.startswith("async") else ""
        if loop := _LOOP.fullmatch(line):
            chosen = random.choice(_CONVERSATIONS)
            is_reply = len(chosen) > 1
            lines += [loop[1] + each.format(n=loop[2], wait=wait, is_reply=is_reply) for each in chosen]
            repliers += [_REPLIER.format(n=loop[2])] if is_reply else []
        else:
            lines.append(line)
    return "\n\n".join([*repliers, "\n".join(lines)])


def operate(seed: int, server: LocalServer | None = None) -> list[Rerun]:
    with sandbox_on(server) as sandbox:
        sandbox.run_schedules = False
        world = _World(source_of(seed), sandbox, Random(f"reruns {seed}"), has_ids_in_names=seed % 4 == 0)
        reruns = []
        for step in world.complete():
            reruns.append(first := world.rerun(step))
            if first.plan is not None:
                reruns.append(world.rerun(step, world.random.choice(MISHAPS)))
        assert world.app.engine.check() == ()
        return reruns


def judge(rerun: Rerun) -> Iterator[str]:
    """Yield the faults, each as `rule: what has happened`."""
    old_tasks = {each.job for each in rerun.original if each.kind == "born"}
    for each in rerun.ledger:
        if each.kind == "changed" or each.job in old_tasks:
            yield f"original: its family has the new entry {each.kind} {each.name}"
        if rerun.plan is None and each.kind == "born":
            yield f"refused: {each.name} was spawned"
    if rerun.plan is not None:
        copy = _Copy(rerun, rerun.plan)
        for rule in (copy.lists, copy.end, copy.steps, copy.children, copy.sleeps, copy.values):
            yield from rule()


class _Copy:
    """The rules for a rerun that was carried out."""

    def __init__(self, rerun: Rerun, plan: TaskPlan) -> None:
        self.rerun, self.plan = rerun, plan
        self.old = [each for each in rerun.original if each.job == plan.task_id]
        self.new = [each for each in rerun.ledger if each.job == rerun.copy_id]
        self.mishap = next((each for each in self.new if each.kind in MISHAPS), Entry(""))
        self.state = [each.name for each in self.new if each.kind == "state"][-1]
        self.is_whole = self.state == "completed"

    def lists(self) -> Iterator[str]:
        kept, repeated, step = self.plan.kept, self.plan.repeated, self.rerun.step
        if step not in repeated:
            yield f"plan: {step} is not repeated"
        for name in _names(self.old, "call", "hears").keys() - {*kept, *repeated}:
            yield f"plan: {name} is in neither list"
        if step in _names(self.old, "call"):
            before = list(takewhile(lambda each: (each.kind, each.name) != ("call", step), self.old))
            for name in _names(before, "sees", "sees failure", "hears").keys() & repeated:
                yield f"plan: {name} is repeated, but had finished before {step} began"

    def end(self) -> Iterator[str]:
        expected = {"fail": ("failed", "completed"), "cancel": ("cancelled",)}
        if self.state not in expected.get(self.mishap.kind, ("completed",)):
            yield f"end: the copy is {self.state}"

    def steps(self) -> Iterator[str]:
        calls = _names(self.new, "call") + Counter(
            each.name for each in self.new if each.kind == "answer" and each.name.startswith("ask")
        )
        for name, times in calls.items():
            if name.startswith("undo"):
                yield f"undo: the copy has called {name}"
            elif name in self.plan.kept:
                yield f"kept: {name} has acted again"
            elif name not in self.plan.repeated and name not in self._new_handlers():
                yield f"unlisted: {name} has acted"
            elif times > 1 + (name in self._lost_calls()):
                yield f"twice: {name} has acted {times} times"
        acted = _names(self.old, "call", "answer").keys()
        for name in (acted & self.plan.repeated) - calls.keys() if self.is_whole else ():
            yield f"missing: {name} has not acted"

    def _new_handlers(self) -> set[str]:
        """Return the steps in the `except` block of a step that has failed only in the copy."""
        handlers = (each for each in self.new if each.kind == "handler" and each.value == self.mishap.name)
        return {each.name for each in handlers if self.mishap.kind == "fail"}

    def _lost_calls(self) -> set[str]:
        """Return the steps that the lost worker has called, and whose outcomes its function has not seen."""
        if self.mishap.kind != "lose":
            return set()
        place = self.new.index(self.mishap)
        lost = self.new[:place] + list(takewhile(lambda each: each.kind != "run", self.new[place:]))
        unseen = _names(lost, "call").keys() - _names(lost, "sees", "sees failure").keys()
        return {self.mishap.name, *(name for name in unseen if name.startswith("step"))}

    def children(self) -> Iterator[str]:
        old = _children(self.rerun.original, self.plan.task_id)
        new = _children(self.rerun.ledger, self.rerun.copy_id)
        listed = Counter({child: times for child, times in old.items() if child[0] in self.plan.repeated})
        for call, _ in new - listed:
            yield f"children: {call} has spawned a child that the plan does not list"
        in_doubt = self.mishap.name, *self._lost_calls()
        for call, _ in listed - new if self.is_whole else ():
            if call not in in_doubt:
                yield f"missing: {call} has not spawned its child"

    def sleeps(self) -> Iterator[str]:
        began = {each.name: each for each in reversed(self.new) if each.kind == "sleeps"}
        ended = {each.name: each for each in reversed(self.new) if each.kind == "wakes"}
        for name, end in ended.items() if self.is_whole and not self.mishap.kind else ():
            has_slept = end.at - began[name].at > began[name].value / 2
            if has_slept != (name in self.plan.repeated):
                yield f"sleep: {name} has taken {end.at - began[name].at} seconds"

    def values(self) -> Iterator[str]:
        """A copy gets the original's values, except from a repeated question or a repeated child."""
        old = {each.name: each.value for each in self.old if each.kind == "hears"}
        expected = old | {each.name: each.value for each in self.new if each.kind == "answer"}
        for each in self.rerun.ledger:
            if each.kind == "born" and each.value.parent == self.rerun.copy_id:
                expected[each.value.step] = each.job
        for each in self.new:
            if each.kind == "hears" and each.value != expected.get(each.name):
                yield f"value: {each.name} has returned {each.value}, not {expected.get(each.name)}"


def _names(entries: Sequence[Entry], *kinds: str) -> Counter[str]:
    return Counter(each.name for each in entries if each.kind in kinds)


def _children(ledger: Sequence[Entry], parent: str) -> Counter[tuple[str, int]]:
    """Count a task's children by the call that has spawned them, and by their item."""
    born = (each for each in ledger if each.kind == "born" and each.value.parent == parent)
    return Counter(
        (each.name if each.value.step.startswith("mail") else each.value.step, each.value.item)
        for each in born
    )


class _World(World):
    def __init__(self, source: str, sandbox: Sandbox, random: Random, *, has_ids_in_names: bool) -> None:
        super().__init__(source, sandbox, random)
        self.has_ids_in_names = has_ids_in_names
        self.actions_left = 0
        self.repaired: set[str] = set()
        self.original: list[Entry] = []
        self.copy_id, self.mishap, self.victim = "", "", ""
        self._mailed: set[tuple[str, str]] = set()
        self._rows: dict[str, list[Any]] = {}

    def _task(self, name: str, function: Callable[..., Any]) -> Any:
        def ordinary(ctx: Context, place: dict[str, Any]) -> None:
            with _Run(self, ctx.task_id, Place(**place), is_async=False).running() as run:
                function(ctx, run)

        async def awaited(ctx: AsyncContext, place: dict[str, Any]) -> None:
            with _Run(self, ctx.task_id, Place(**place), is_async=True).running() as run:
                await function(ctx, run)

        return self.app.task(awaited if iscoroutinefunction(function) else ordinary, name=name, attempts=1)

    def complete(self) -> list[str]:
        """Repair one step after another until a new first task completes, and return that task's steps."""
        self.settle()
        while self.states[self.first.task_id] != "completed":
            broken = [each.name for each in self.ledger if each.kind == "raise" and each.name[:4] != "undo"]
            assert broken, f"the original does not complete: {self.ledger[-10:]}"
            self.repaired.add(broken[-1])
            self.ledger = []
            self.first = self.tasks["main"].spawn(Place()._asdict())
            self.look()
            self.settle()
        self.original = self.ledger
        self._rows = self._rows_of_original()
        sql = "SELECT checkpoint_name, kind FROM checkpoints WHERE task_id = ? ORDER BY rowid"
        return [step for step, kind in self._select(sql, self.first.task_id) if kind not in NOT_STEPS]

    def rerun(self, step: str, mishap: str = "") -> Rerun:
        engine, task_id, self.ledger = self.app.engine, self.first.task_id, []
        self.sandbox.now += timedelta(hours=1)
        try:
            plan = RerunFromStep(target=Target(task_id=task_id), step=step).plan(engine.database).task
        except ActionRefused:
            plan = None
        try:
            self.copy_id = engine.rerun_task(task_id, from_step=step).task_id
        except ActionRefused as refusal:
            self.copy_id = ""
            self.write("refused", str(refusal))
        assert bool(self.copy_id) == (plan is not None), "the plan and the rerun disagree"
        self.look()
        self._prepare(mishap, plan.repeated if plan else ())
        self.settle()
        for table, rows in self._rows_of_original().items():
            if rows != self._rows[table]:
                self.write("changed", table)
        return Rerun(step, plan, self.original, self.ledger, self.copy_id)

    def _prepare(self, mishap: str, repeated: Sequence[str]) -> None:
        """Choose the step in which the mishap happens."""
        steps = [each for each in repeated if each.startswith(("step", "exit"))]
        self.mishap, self.victim = mishap, self.random.choice(steps) if steps else ""
        if mishap == "fail":
            self.write("fail", self.victim, job=self.copy_id)
        elif mishap and (not steps or self.random.random() < 0.25):
            self.victim = ""
            self._disturb_copy()
            self.look()

    def interrupt(self) -> None:
        self.sandbox.now += timedelta(milliseconds=1)
        call = next(each for each in reversed(self.ledger) if each.kind == "call")
        if self.mishap in ("cancel", "lose") and (call.job, call.name) == (self.copy_id, self.victim):
            Variables().run(self._disturb_copy)

    def _disturb_copy(self) -> None:
        engine, mishap, self.mishap = self.app.engine, self.mishap, ""
        self.write(mishap, self.victim, job=self.copy_id)
        if mishap == "cancel":
            engine.cancel_task(self.copy_id)
            return
        if not self.victim:
            engine.claim_task(worker_id="lost")
        # The lease expires, and another worker takes the run over and gives it back.
        self.sandbox.now += timedelta(hours=1)
        claimed = list(iter(lambda: engine.claim_task(worker_id="other"), None))
        assert self.copy_id in [each.task_id for each in claimed]
        for each in claimed:
            engine.defer_run(run_id=each.run_id, claim_token=each.claim_token)

    def move(self) -> bool:
        """Send each task the messages that it listens for. The copy has to do with the original's."""
        for each in self.ledger:
            is_due = each.kind == "listens" and not each.value and each.job != self.copy_id
            if is_due and (each.job, each.name) not in self._mailed:
                self._mailed.add((each.job, each.name))
                self.look()
                with suppress(ActionRefused):  # The task may have ended, or be running its undo steps.
                    self.tasks["main"].handle(each.job).send(f"letter {len(self._mailed)}", topic=each.name)
        return super().move()

    def answer(self, asked: OpenQuestion) -> None:
        if asked.step.startswith("ask"):
            answer = f"answer to {asked.task_id}"
        elif asked.step in self.steps_of(asked.task_id, "raise"):
            answer = "again"  # With `done`, the copy would pass by the handler that the original has entered.
        else:
            super().answer(asked)
            return
        self.write("answer", asked.step, answer, asked.task_id)
        self.app.engine.answer_question(task_id=asked.task_id, step=asked.step, answer=answer)

    def _rows_of_original(self) -> dict[str, list[Any]]:
        family = [each.job for each in self.original if each.kind == "born"]
        where = f"task_id IN ({', '.join('?' * len(family))})"
        return {
            table: self._select(f"SELECT * FROM {table} WHERE {where} ORDER BY rowid", *family)
            for table in _TABLES
        }

    def _select(self, sql: str, *values: str) -> list[Any]:
        return self.app.engine.database.read(lambda connection: connection.execute(sql, values).fetchall())


class _Run(Run):
    _world: _World

    def __init__(self, world: _World, task_id: str, place: Place, *, is_async: bool) -> None:
        super().__init__(world, task_id, is_async=is_async)
        self._place = place

    def work(self, name: str, *, fails: int = 0, **options: Any) -> Callable[..., Any]:
        world = self._world
        if handles := options.get("handles"):
            self._write("handler", name, handles)
        is_victim = (world.mishap, world.copy_id, world.victim) == ("fail", self._task_id, name)
        is_broken = is_victim or (fails and name not in world.repaired)
        return super().work(name, fails=10**9 if is_broken else 0, **options)

    def event(self, name: str) -> str:
        return super().event(name) if self._world.has_ids_in_names else name

    def times_out(self, name: str) -> None:
        """The event never comes, or a copy would take another path."""

    def listens(self, name: str, is_reply: bool) -> str:
        self._write("listens", name, is_reply)
        return name

    def hears(self, name: str, value: str) -> None:
        self._write("hears", name, value)

    def reply(self) -> None:
        with suppress(ActionRefused):  # The parent may have ended.
            self._world.tasks["main"].handle(self._place.parent).send(self._task_id, topic=self._place.step)
