"""The application that a release begins and today's code finishes. It uses only the public API. Its tasks are in cases.py."""

import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from inspect import signature
from itertools import count
from typing import Any

import dura
import dura.records
from dura import AsyncContext, Context, Dura, DurableEngine, Every, GiveUp, Handle, Limit, Step
from releases.stores.world import HOUR, World, until

HAS_2_1 = hasattr(dura, "Item")
"""Whether the code that runs has the calls of dura 2.1."""

HAS_2_2 = "crashes" in signature(Dura.task).parameters
"""Whether it has those of dura 2.2."""

HAS_2_3 = hasattr(dura.records, "Discrepancy")
"""Whether it has those of dura 2.3."""

HAS_2_4 = hasattr(dura, "Expect")
"""Whether it has those of dura 2.4."""

HAS_2_5 = hasattr(Dura, "aworkers")
"""Whether it has those of dura 2.5."""

HAS_2_6 = hasattr(dura, "raise_if_cancelled")
"""Whether it has those of dura 2.6."""

HAS_2_7 = hasattr(getattr(dura, "FullTaskInfo", None), "failed_too_late")
"""Whether it has those of dura 2.7."""

HAS_2_12 = "from_step" in signature(getattr(DurableEngine, "rerun_task", DurableEngine)).parameters
"""Whether it has the calls of dura 2.12."""

HAS_2_11 = HAS_2_12 or Handle.__parameters__[0].__covariant__
"""Whether it is dura 2.11 or later. That release has no new call, but it declares `Handle` as covariant."""

HAS_2_13 = hasattr(DurableEngine, "reschedule_task")
"""Whether it has the calls of dura 2.13."""

HAS_3_0 = "allow" in signature(DurableEngine.requeue_task).parameters
"""Whether it has the calls and the rules of dura 3.0."""

HAS_4_0 = HAS_3_0 and not hasattr(dura.records.Cause, "HELD_BACK")
"""Whether it has the rules of dura 4.0."""

HAS_4_1 = "detached" in signature(Dura.task).parameters
"""Whether it has the options and the rules of dura 4.1."""

CONSENT: dict[str, Any] = {"allow": "*"} if HAS_3_0 else {}
"""The option with which a requeue may repeat or ignore steps, since 3.0."""

QUEUES = ("default", "killed", "crashing", "stopped", "given back", "paused")


@dataclass
class Approve:
    comment: str


@dataclass
class Reject:
    comment: str


@dataclass(frozen=True, kw_only=True)
class Case:
    """A task, and what must become of it."""

    body: Callable[[Calls], Coroutine[Any, Any, Any]]
    is_async: bool
    before: str
    """Its effects under the release, separated by spaces."""
    after: str
    """Its effects under today's code."""
    in_order: bool = True
    """Whether the order of the effects is certain."""
    state: str = "completed"
    result: Any = None
    """If it fails, the type of the error."""
    spawned: str = "first"
    """`first`; `killed`, if it is running when the release ends; `crashing`, if two workers in turn die as soon as they have
    claimed it; or `last`, if the release never runs it. Nor does it run `successor`, which has taken its key from a cancelled task,
    and `rerun`, which is the copy of a task that was scheduled for midnight.
    A `stopped` task is cancelled during a step, and the release leaves its next run to today's code.
    The pool of a task that is `given back` is stopped during a step. A `scheduled` task comes from a schedule
    that is then paused."""
    has_context: bool = True
    by_name: bool = False
    only_under: str | None = None
    """The only release that leaves a task which behaves so."""
    possible_in_3: bool = True
    """False if a task that begins under 3.0 follows another rule, and so has other effects."""
    actions: dict[str, str] = field(default_factory=dict)
    """By the name of an event: what an operator does when it is emitted (see `act`)."""
    options: dict[str, Any] = field(default_factory=dict)
    shown: str = ""
    """What a reader of its stream shows at the end."""


class Calls:
    """Either kind of context, with calls that are awaited. So one body serves as an ordinary and as an async task."""

    def __init__(self, ctx: Any, app: Dura, world: World, case: str, round_: int) -> None:
        self.ctx, self.app, self.tasks = ctx, app, app.tasks
        self.world, self.case, self.round = world, case, round_

    def __getattr__(self, name: str) -> Any:
        async def call(*args: Any, **kwargs: Any) -> Any:
            return getattr(self.ctx, name)(*args, **kwargs)

        return getattr(self.ctx, name) if isinstance(self.ctx, AsyncContext) else call

    async def result(self, handle: Handle[Any], timeout: float | None = None) -> Any:
        return await handle.aresult(timeout) if isinstance(self.ctx, AsyncContext) else handle.result(timeout)

    def effect(self, name: str, error: Exception | None = None, times: int = 100) -> str:
        """Write to the ledger. The first `times` calls with this name raise the error."""
        self.world.do(self.case, name)
        if error is not None and self.world.ledger[self.case].count(name) <= times:
            raise error
        return name

    def hang(self, name: str) -> None:
        self.effect(name)
        self.world.hang(self.case)

    def say(self, words: Iterable[str]) -> None:
        for word in words:
            self.ctx.publish(word)

    async def do(self, name: str, error: Exception | None = None, times: int = 100, **options: Any) -> Any:
        """A step with an effect of the same name."""
        return await self.step(Step(name, **options), self.effect, name, error, times)

    async def undo(self, name: str, error: Exception | None = None, times: int = 100) -> None:
        await self.on_failure(name, self.effect, name, error, times)

    async def in_block(self, name: str, body: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        """Run `body` in a block of `on_exit`, whose step has an effect of the same name."""
        block = self.ctx.on_exit(name, self.effect, name)
        if isinstance(self.ctx, AsyncContext):
            async with block:
                return await body()
        with block:
            return await body()

    async def upgrade(self) -> None:
        """Wait until today's code has taken over."""
        await self.wait_for_event("go")

    def items(self, names: str) -> list[str]:
        """Arguments for the task `child`."""
        return [f"{self.case}:{name}" for name in names.split()]


def application(engine: DurableEngine, world: World, cases: dict[str, Case]) -> Dura:
    app = Dura("released.db", name="released", **({"ask_before_undo": False} if HAS_2_4 else {}))
    app.use(engine)

    @app.task
    def child(ctx: Context, item: str) -> str:
        case, name = item.split(":")
        ctx.step("work", world.do, case, name)
        if name == "bad":
            raise GiveUp("out of stock")
        if name in ("slow", "endless"):
            ctx.wait_for_event("go" if name == "slow" else "never")
        return name.upper()

    @app.task(limit=Limit("account:{case}", 1))
    def limited(ctx: Context, case: str) -> None:
        ctx.step("enter", world.do, case, "enter")
        ctx.wait_for_event("go")
        ctx.step("leave", world.do, case, "leave")

    @app.task
    def nightly(ctx: Context) -> None:
        ctx.step("begin", world.do, "nightly", f"begin {ctx.scheduled_for}")
        ctx.wait_for_event("go")
        ctx.step("end", world.do, "nightly", f"end {ctx.scheduled_for}")

    def ordinary(ctx: Context, case: str, round_: int = 1) -> Any:
        try:
            cases[case].body(Calls(ctx, app, world, case, round_)).send(None)
        except StopIteration as end:
            return end.value
        raise AssertionError("this case needs an event loop")

    async def awaited(ctx: AsyncContext, case: str, round_: int = 1) -> Any:
        return await cases[case].body(Calls(ctx, app, world, case, round_))

    def without_context(case: str) -> Any:
        return ordinary(None, case)

    for name, case in cases.items():
        queue = case.spawned if case.spawned in QUEUES else "default"
        options = {"name": name, "queue": queue, **case.options}
        if options.pop("renamed", False) and not world.recording:
            options |= {"name": f"{name}_today", "was": name}
        function = awaited if case.is_async else ordinary
        app.task(**options)(function if case.has_context else without_context)
    app.schedule("nightly", Every(24 * HOUR), nightly)
    if HAS_2_1:
        _add_tasks_of_2_1(app, world)
    if HAS_2_2:
        _add_tasks_of_2_2(app, world)
    if HAS_2_3:
        _add_tasks_of_2_3(app, world)
    if HAS_2_13:
        _add_tasks_of_2_13(app, world)
    if HAS_4_1:
        _add_tasks_of_4_1(app, world)
    return app


def _add_tasks_of_2_1(app: Dura, world: World) -> None:
    @app.task(rate=dura.Rate("crm:{case}", 1, per=HOUR))
    def rated(case: str) -> None:
        world.do(case, "call")

    @app.task(debounce=dura.Debounce("{case}", HOUR, at_most=2 * HOUR))
    def debounced(case: str, text: str) -> None:
        world.do(case, text)

    @app.task
    def tenant(ctx: Context, case: str, generations: int) -> None:
        ctx.wait_for_event("go")
        ctx.step("note", world.do, case, ctx.meta["tenant"])
        if generations > 1:
            tenant.spawn(case, generations - 1).result()

    @app.on_failure
    @app.task
    def tell(ctx: Context, notice: dura.Notice) -> None:
        if notice.name.endswith("noticed"):
            ctx.step("begin", world.do, notice.name, "notice")
            ctx.wait_for_event("go")
            ctx.step("end", world.do, notice.name, f"{notice.step}-{notice.error}")

    @app.task
    def digest(ctx: Context, customer: str) -> None:
        ctx.step("send", world.do, "digest", f"{customer} {ctx.meta['tenant']} {ctx.scheduled_for}")


def _add_tasks_of_2_2(app: Dura, world: World) -> None:
    @app.task(limit=Limit("tenant:{case}", 1, only_running=True))
    def fair(ctx: Context, case: str) -> None:
        ctx.step("enter", world.do, case, "enter")
        ctx.wait_for_event("go")
        ctx.step("resume", world.do, case, "resume")
        ctx.sleep("rest", HOUR)
        ctx.step("leave", world.do, case, "leave")

    @app.task
    def stocktaking(ctx: Context) -> None:
        ctx.step("begin", world.do, "stocktaking", f"begin {ctx.scheduled_for}")
        ctx.wait_for_event("go")
        ctx.step("end", world.do, "stocktaking", f"end {ctx.scheduled_for}")


def _add_tasks_of_2_3(app: Dura, world: World) -> None:
    @app.task(limit=Limit("line:{case}", 1, only_running=True))
    def in_line(case: str, name: str) -> None:
        world.do(case, name)


def _add_tasks_of_2_13(app: Dura, world: World) -> None:
    @app.task
    def listener(ctx: Context, case: str) -> None:
        for number in count():
            word = ctx.receive(f"word {number}", str)
            ctx.step(f"note {number}", world.do, case, word)
            if word == "bye":
                return

    @app.task
    def counter(ctx: Context, case: str, round_: int) -> int:
        ctx.step("count", world.do, case, f"round{round_}")
        if round_ == 2:
            ctx.wait_for_event("go")
        return round_ if round_ == 3 else ctx.restart(case, round_ + 1)

    @app.task
    def shipment(ctx: Context, case: str, loses_reply: bool) -> None:
        def ship() -> None:
            world.do(case, "ship")
            if loses_reply and world.recording:
                raise OSError("no reply")

        ctx.on_failure("unpack", world.do, case, "unpack")
        ctx.step(Step("ship", attempts=1, irreversible=True), ship)

    @app.task
    def descendant(ctx: Context, case: str, generation: int) -> None:
        ctx.on_failure("undo", world.do, case, f"undo{generation}")
        if generation < 3:
            descendant.spawn(case, generation + 1)
        ctx.wait_for_event("never")

    @app.task(limit=Limit("turn:{case}", 1))
    def in_turn(case: str) -> None:
        world.do(case, "next")

    @app.task
    def erased(ctx: Context, has_child: bool) -> None:
        if has_child:
            erased.spawn(has_child=False).result()


def _add_tasks_of_4_1(app: Dura, world: World) -> None:
    @app.task
    def booking(ctx: Context, case: str, name: str) -> None:
        def release() -> None:
            world.do(case, "release")
            if world.recording:
                raise dura.RetryAfter(HOUR)

        ctx.step("book", world.do, case, name)
        ctx.on_failure("release", release)
        if name == "old":
            ctx.wait_for_event("never")


def _move(app: Dura, task_id: str, queue: str) -> None:
    """Only the command and the monitor can do that."""
    arguments = ["reschedule", app.engine.database.address, task_id, "--queue", queue, "--actor", "ada"]
    subprocess.run([sys.executable, "-m", "dura", *arguments], stdout=subprocess.DEVNULL, check=True)


def act(app: Dura, world: World, cases: dict[str, Case], event: str) -> None:
    """Emit an event, and do what the cases ask of an operator at that time."""
    for name, case in cases.items():
        match case.actions.get(event, "").split():
            case ["cancel"]:
                app.engine.cancel_task(world.ids[name])
            case ["cancel", "alone"]:
                app.engine.cancel_task(world.ids[name], children=False)
            case ["revive"]:
                app.engine.requeue_children(world.ids[name])
                app.engine.requeue_task(world.ids[name])
            case ["replace"]:
                world.ids[name] = app.engine.requeue_task(world.ids[name], **CONSENT).task_id
            case ["resume"]:
                app.engine.requeue_task(world.ids[name], undo=False)
            case ["requeue", *step]:
                app.engine.requeue_task(world.ids[name], from_step=step[0] if step else None, **CONSENT)
            case ["answer", question]:
                app.answer(world.ids[name], f"{question} at {event}", question=question, by="ada")
            case ["reject"]:
                app.answer(world.ids[name], Reject(event), by="ada")
            case ["rerun", step]:
                world.ids[name] = app.engine.rerun_task(world.ids[name], from_step=step, actor="ada").task_id
            case ["postpone"]:
                app.engine.reschedule_task(world.ids[name], delay=HOUR, priority=3, actor="ada")
            case ["move", queue]:
                _move(app, world.ids[name], queue)
            case ["decide", answer]:
                app.answer(world.ids[name], answer, by="ada", **CONSENT)
            case ["decide", answer, "if", "asked"]:
                for asked in app.engine.open_questions(world.ids[name]):
                    app.answer(asked.task_id, answer, by="ada")
            case ["decide", answer, "child"]:
                [child] = [each for each in app.find(name="shipment") if each.parent_id == world.ids[name]]
                app.answer(child.task_id, answer, by="ada")
            case ["approve", question]:
                app.answer(world.ids[name], Approve("fine"), question=question, by="ada")
            case ["tell", text]:
                app.engine.send_message(task_id=world.ids[name], message=text, actor="ada")
            case ["stack"]:
                app.engine.request_stack(world.ids[name], actor="ada")
            case ["wake"]:
                app.engine.wake_task(world.ids[name], actor="ada")
            case ["resolve"]:
                app.answer(world.ids[name], {"result": f"found at {event}"}, by="ada")
            case ["give", step]:
                app.engine.set_step_result(world.ids[name], step, f"given at {event}", actor="ada")
            case ["send", *texts]:
                for text in texts:
                    topic, _, message = text.rpartition("/")
                    app.tasks[name].handle(world.ids[name]).send(message, topic=topic or "default", key=text)
            case other:
                assert not other
    app.emit(event, event)


def work(app: Dura, also: Callable[[], object] = lambda: True) -> None:
    """Run workers until nothing is due, and `also` is true."""

    def is_done() -> bool:
        if not also() or ((due := app.engine.seconds_until_due()) is not None and due <= 0):
            return False
        counts = app.engine.task_counts_by_state()
        return not counts.get("running") and not counts.get("pending")

    # Only without workers do the reads of `is_done` see the same state.
    while not is_done():
        with app.workers(2, queues=list(QUEUES)):
            until(is_done)
