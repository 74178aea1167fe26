"""Executes a task's async function on the event loop of a pool."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, ClassVar

from dura.app.async_context import AsyncContext
from dura.app.ended import report_after_settling
from dura.app.handler import Handler
from dura.app.retrying import decisive, function_failed
from dura.app.running.async_run import AsyncRun
from dura.app.running.run import Stop, TaskRun
from dura.app.running.store import RunStore
from dura.app.running.undoing import Undoing, begin_again
from dura.app.steps import Step
from dura.app.undo_variables import variables_of
from dura.current import CurrentClaim
from dura.engine import DurableEngine
from dura.errors import StepFailed
from dura.records import ClaimedTask
from dura.store.core.settlement import Settlement
from dura.stored_json.codec import encode
from dura.workers.async_runs import Call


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
        store, notes = RunStore(engine, claim), claim.notes
        run = TaskRun(self.definition, store) if notes.fresh else await call(TaskRun, self.definition, store)
        loop = AsyncRun(run, call)
        context, hooks = AsyncContext(run, loop.calls), self.definition.app.hooks
        run.context = context if hooks else None
        try:
            republishes = not self.definition.takes_context and run.memory.history.published is not None
            writes = self._lacks_rules(claim) or self.definition.rate is not None or republishes
            arguments = await call(self._prepare, run) if writes else self._prepare(run)
            function = self._bind(context, run, *arguments)
            if not run.replaying:
                if notes.deadline_at:
                    notes.expire = loop.expire
                settlement = await self._work_on(loop, function)
                report_after_settling(run)
                return settlement
            with self._hooks(run):
                while begin_again(run, raised := await _replay(loop, function)):
                    loop = AsyncRun(run, call)
                    function = self._bind(AsyncContext(run, loop.calls), run, *arguments)
                await _undo(run, call, raised)
        except Stop:
            pass
        except asyncio.CancelledError:
            if run.memory.undos:
                await call(run.note_owed)
            raise
        finally:
            notes.expire = claim.once = None
        return None if claim.ended and not hooks.ended else await call(self._outcome, run)

    async def _work_on(self, loop: AsyncRun, function: Callable[[], Awaitable[Any]]) -> Settlement:
        run, task = loop.run, loop.run.claim.task
        try:
            with self._hooks(run):
                result = await loop.execute(function)
                result = (
                    self._complete(run, result)
                    if run.claim.notes.fresh and not run.store.has_outbox()
                    else await loop.call(self._complete, run, result)
                )
            return Settlement.of(task, result=encode(result, f"the result of run {task.run_id}"))
        except Exception as error:  # noqa: BLE001 - whatever the function raises fails its attempt
            await loop.call(function_failed, run, error, self.definition.attempts)
            if _comes_from_timeout(decisive(error)) and not run.will_undo():
                # The function has done nothing about these timeouts, so its next attempt may have more luck.
                for timer in loop.calls.step_timeouts:
                    await loop.call(run.holding, run.store.forget, timer)
        raise Stop


def _comes_from_timeout(error: BaseException) -> bool:
    return any(isinstance(each, TimeoutError) for each in (error, error.__cause__, error.__context__))


async def _replay(loop: AsyncRun, function: Callable[[], Awaitable[Any]]) -> Exception | None:
    """Let the function register its undo steps. Returns what it has raised."""
    try:
        # It ends as it did before, or at the first calls that have no outcome.
        with suppress(Stop):
            if not loop.run.has_all_undos():
                await loop.execute(function)
    except Exception as error:  # noqa: BLE001
        return error
    return None


async def _undo(run: TaskRun, call: Call, raised: Exception | None) -> None:
    undoing = Undoing(run, raised)
    steps, loop = await call(undoing.steps), AsyncRun(run, call)

    async def call_steps() -> None:
        for undo in steps:
            step = Step(undo.step, discard_result=True)
            try:
                with variables_of(undo):
                    await AsyncContext(run, loop.calls).step(step, undo.fn, *undo.args, **undo.kwargs)
            except StepFailed as failure:
                undoing.failures.append(failure)

    await loop.execute(call_steps)
    await call(undoing.end)
