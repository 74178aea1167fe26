"""Executes a task's async function on the event loop of a pool."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar

from dura.app.async_context import AsyncContext
from dura.app.async_run import AsyncRun
from dura.app.base_context import current_run
from dura.app.handler import Handler, end
from dura.app.run import Stop, TaskRun
from dura.app.run_store import RunStore
from dura.app.steps import NO_RESULT, Step
from dura.codec import encode
from dura.current import CurrentClaim
from dura.engine import DurableEngine
from dura.errors import InvalidValue, StepFailed, Unfit
from dura.store.transitions import Settlement
from dura.workers.async_runs import Call

if TYPE_CHECKING:
    from dura.records import ClaimedTask


class AsyncHandler(Handler):
    """Runs a task whose function is async."""

    __slots__ = ()
    is_async: ClassVar = True

    def __call__(self, engine: DurableEngine, claimed: ClaimedTask) -> Any:  # noqa: ARG002
        """Refuse: it needs an event loop."""
        raise TypeError(
            f"task {self.definition.name} is async: run it with app.workers(), app.run() or `dura worker`"
        )

    def is_limited(self, queue: str) -> bool:
        """Whether the application limits the queue."""
        return self.definition.app.queue_limits.get(queue) is not None

    async def run(self, engine: DurableEngine, claim: CurrentClaim, call: Call) -> Settlement | None:
        """Execute a run. Returns its outcome; None if its claim has ended."""
        task = self.definition
        run = TaskRun(task.app, RunStore(engine, claim))
        run.loop = loop = AsyncRun(run, call)
        current_run.set(run)
        try:
            args, kwargs = task.parameters.load(claim.task.params)
        except (Unfit, InvalidValue) as error:
            await call(run.leave_to_others, error)
            return None
        run.context = AsyncContext(run)
        if task.takes_context:
            args = [run.context, *args]
        if claim.notes.ending:
            return await self._undo(loop, lambda: task.fn(*args, **kwargs))
        try:
            if claim.notes.deadline_at:
                run.check_deadline()
            result = await loop.execute(task.fn(*args, **kwargs))
            text = encode(task.returns.dump(result), f"the result of run {claim.task.run_id}")
            await call(run.note_unreached)
            return Settlement.of(claim.task, result=text)
        except Stop:
            pass
        except Exception as error:  # noqa: BLE001 - whatever the function raises fails its attempt
            await call(run.failed, error, task.attempts)
        if loop.unfit is not None and not claim.ended:
            run.stopped = False
            await call(run.leave_to_others, loop.unfit)
        return None if claim.ended else run.settlement

    async def _undo(self, loop: AsyncRun, call: Callable[[], Coroutine[Any, Any, Any]]) -> Settlement | None:
        """See `undo`."""
        run = loop.run
        run.replaying = True
        # It ends as it did before, or at the first steps that have no outcome.
        with suppress(Stop, Exception):
            await loop.execute(call())
        if run.claim.ended:
            return None
        run.replaying = run.stopped = False
        failures: list[StepFailed] = []
        for step, fn, args, kwargs in reversed(run.undos):
            run.asked.discard(step)
            run.loop = AsyncRun(run, loop.call)
            try:
                await run.loop.execute(run.context.step(Step(step, returns=NO_RESULT), fn, *args, **kwargs))
            except StepFailed as failure:
                failures.append(failure)
            except Stop:
                return None if run.claim.ended else run.settlement
        return await loop.call(end, run, failures)  # type: ignore[no-any-return]
