"""Runs a program as a task of dura, in a sandbox of its own."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from dura import AsyncContext, Context, Dura, Handle, Step, StepFailed, TaskFailed
from dura.testing import ReplayDiverged, Sandbox
from simulations.against_plain_python.behaviour import Behaviour, store_text
from simulations.against_plain_python.vocabulary import EVENT, SCHEDULE, Hopeless, Locals, World, load
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on
from support.stores.stores import rows

_ATTEMPTS: Final = 3


class Mode(StrEnum):
    """How often the task is interrupted."""

    PARKED = "parked after every step"
    CHECKED = "interrupted after every step by check_replay"
    UNDISTURBED = "interrupted only by its own waits"


def run_durable(source: str, mode: Mode, server: LocalServer | None = None) -> tuple[Behaviour, int]:
    """What the program does on dura, and how often its function is called."""
    with sandbox_on(server) as sandbox:
        sandbox.run_schedules = False
        scene = _Scene(source, mode, sandbox)
        try:
            handle = scene.run_to_the_end()
        except ReplayDiverged as diverged:
            outcome, stream = f"diverged: {diverged}", []
        else:
            outcome, stream = _outcome(handle), _stream(handle)
        behaviour = Behaviour(
            outcome=outcome,
            effects=dict(scene.world.effects),
            children=sorted(scene.world.children),
            store=scene.read_store(),
            stream=stream,
        )
        return behaviour, scene.runs


class _Scene:
    """An application with the program's task, and the other tasks that the program uses."""

    def __init__(self, source: str, mode: Mode, sandbox: Sandbox) -> None:
        self.runs = 0
        self.world = World(read_store=self.read_store, glitches=_ATTEMPTS - 1)
        self._mode, self._sandbox, self._is_async = mode, sandbox, source.startswith("async")
        self._app = app = Dura("programs.db")
        self._sleeper = app.task(_sleep_long).spawn() if "sleeper" in source else None
        self._asker = app.task(_ask).spawn() if "asker" in source else None
        sandbox.drain()
        self._main = load(
            source,
            self.world,
            app=app,
            child=app.task(lambda what: self.world.child(what), name="child", attempts=1),
            paging_child=app.task(lambda what: self.world.paging_child(what), name="paging_child"),
            sleeper=self._sleeper,
            asker=self._asker,
        )

    def run_to_the_end(self) -> Handle[list[str]]:
        task = self._app.task(self._function(), attempts=_ATTEMPTS, give_up_on=(Hopeless,))
        handle = self._sandbox.check_replay(task) if self._mode is Mode.CHECKED else task.spawn()
        self._sandbox.advance(days=1)
        if self._app.engine.open_questions(
            handle.task_id
        ):  # In plain Python, every failure runs the undo steps.
            self._app.answer(handle.task_id, "fail")
            self._sandbox.advance(days=1)
        if handle.status() == "sleeping":  # It waits for its cancellation.
            handle.cancel()
            self._sandbox.advance(days=1)
        return handle

    def read_store(self) -> str:
        schedule = self._app.added_schedule(SCHEDULE)
        events = rows(self._app.engine.db_path, "SELECT 1 FROM events WHERE event_name = ?", EVENT)
        return store_text(
            emitted=bool(events),
            scheduled=schedule and schedule.params["what"],
            # A cancelled task is pending until a worker has looked for its undo steps.
            cancelled=self._sleeper is not None and self._sleeper.status() != "sleeping",
            answered=self._asker is not None and not self._app.engine.open_questions(self._asker.task_id),
        )

    def _function(self) -> Callable[..., Any]:
        parks = self._mode is Mode.PARKED

        def ordinary(ctx: Context) -> list[str]:
            self.runs += 1
            self._main(_Parking(ctx) if parks else ctx, s := Locals())
            return s.seen

        async def awaited(ctx: AsyncContext) -> list[str]:
            self.runs += 1
            await self._main(_AsyncParking(ctx) if parks else ctx, s := Locals())
            return s.seen

        return awaited if self._is_async else ordinary


@dataclass
class _Parking:
    """A context that sleeps after each step, so that the function is replayed before it sees the outcome."""

    ctx: Any

    def __getattr__(self, name: str) -> Any:
        return getattr(self.ctx, name)

    def scope(self, name: str) -> _Parking:
        return type(self)(self.ctx.scope(name))

    def step(self, step: Step, *args: Any, **kwargs: Any) -> Any:
        try:
            result = self.ctx.step(step, *args, **kwargs)
        except StepFailed:
            self.ctx.sleep(f"after {step.name}", 1)
            raise
        self.ctx.sleep(f"after {step.name}", 1)
        return result


class _AsyncParking(_Parking):
    async def step(self, step: Step, *args: Any, **kwargs: Any) -> Any:
        try:
            result = await self.ctx.step(step, *args, **kwargs)
        except StepFailed:
            await self.ctx.sleep(f"after {step.name}", 1)
            raise
        await self.ctx.sleep(f"after {step.name}", 1)
        return result


def _sleep_long(ctx: Context) -> None:
    ctx.wait_for_event("never")


def _ask(ctx: Context) -> None:
    ctx.ask("go on", "Go on?")


def _outcome(handle: Handle[list[str]]) -> str:
    if (status := handle.status()) not in ("completed", "failed"):
        return status
    try:
        return f"completed after seeing {handle.result()}"
    except TaskFailed as failure:
        return f"failed with {failure.kind}"


def _stream(handle: Handle[Any]) -> list[int]:
    items = list(handle.stream(follow=False))
    return [
        item.value for item in items if not item.reset and not any(each.withdraws(item) for each in items)
    ]
