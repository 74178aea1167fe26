"""Helpers with which async calls such as `aemit` keep blocking store access off the event loop.

This module is imported late, so that a program without async code does not load asyncio.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, Literal
from weakref import WeakValueDictionary

from dura.app.client.completion_watcher import Endings, resolve
from dura.app.definitions import store_override
from dura.app.execution.current_execution import in_function
from dura.app.execution.handled_error import with_handled
from dura.base.states import TERMINAL
from dura.base.system.processes.processes import at_fork
from dura.db.concurrency.async_thread_pools import on_own_thread, start_on_own_thread
from dura.engine import DurableEngine
from dura.errors import EngineError
from dura.store.claim_state.held_claim import current
from dura.store.queries.engine_queries import ended
lazy from dura.workers.django_connections import call_and_close


async def awaited[**P, R](function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Call `function` on another thread, and return its result.

    The function sees the caller's context variables, and the exception that the caller is handling.
    """
    call: Callable[[], R] = with_handled(partial(function, *args, **kwargs))
    if current.get() is None:
        return await on_own_thread(call)
    if store_override.of_process:
        # Use asyncio's threads. When a test sandbox runs tasks immediately, all of dura's own threads may be
        # waiting for this task.
        return await asyncio.to_thread(call)
    return await on_own_thread(partial(call_and_close, call))


async def awaited_in_order[**P, R](function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Work like `awaited`, for a call such as `emit` whose outcome is stored when it is made between steps.

    The call goes through the run's `first`, so that its duration cannot decide a race between the task's
    other calls. A replay must end each race in the same way.
    """
    run = in_function.get()
    if run is None or run.loop is None or run.caller.step() is not None or not run.loop.serves_caller():
        return await awaited(function, *args, **kwargs)
    call: Callable[[], R] = with_handled(partial(function, *args, **kwargs))
    return await run.loop.first(partial(copy_context().run, call))


async def ending(app: Any, task_id: str, *after: int) -> Future[None]:
    """Return `app.endings.future(task_id, *after)` of the `Dura` `app`, opening its store off the event loop."""
    if store_override.of_process and (sandbox := store_override.of_sandbox()):
        return await sandbox.draining(lambda: app.endings.future(task_id, *after))
    if app._engine is None and not store_override.in_effect.get():  # noqa: SLF001
        await awaited(lambda: app.engine)
    return app.endings.future(task_id, *after)  # type: ignore[no-any-return]


async def wait_for_end(app: Any, task_id: str, seconds: float | None) -> bytes | Literal[False] | None:
    """Wait until a task of the `Dura` `app` has ended. The store is read once even if `seconds` is 0.

    Returns:
        False if the task has not ended in time. Otherwise its result as encoded JSON if that was read
            on the way, or None.
    """
    if current.get() is not None or store_override.in_effect.get():
        # A run must keep track of each thread that it waits for, and a sandbox runs the task in this call.
        return await _wait_alone(app, task_id, seconds)
    if app._engine is None:  # noqa: SLF001
        await awaited(lambda: app.engine)
    if type(endings := app.endings) is not Endings:
        return await _wait_alone(app, task_id, seconds)
    loop = asyncio.get_running_loop()
    if (read := _next_reads.get((id(loop), endings))) is None:
        read = _next_reads[id(loop), endings] = _FirstRead(app.engine, endings)
    future: asyncio.Future[bytes | Literal[False] | None] = asyncio.Future(loop=loop)
    read.waits.append((task_id, future, seconds))
    return await future


async def _wait_alone(app: Any, task_id: str, seconds: float | None) -> Literal[False] | None:
    changed = await ending(app, task_id)
    try:
        if await awaited(lambda: app.engine.get_task(task_id).state) in TERMINAL:
            return None
        done, _ = await asyncio.wait({asyncio.wrap_future(changed)}, timeout=seconds)
        return done.pop().result() if done else False
    finally:
        changed.cancel()


class _FirstRead:
    """The waits that have begun in one iteration of an event loop.

    `Endings` reports only later commits, so one query finds the tasks that have ended already.
    """

    def __init__(self, engine: DurableEngine, endings: Endings) -> None:
        self.waits: list[tuple[str, asyncio.Future[Any], float | None]] = []
        """For each wait, the task's id, the future for its end, and its timeout in seconds."""
        self._engine, self._endings, self._loop = engine, endings, asyncio.get_running_loop()
        self._loop.call_soon(self._begin, context=Context())

    def _begin(self) -> None:
        _next_reads.pop((id(self._loop), self._endings), None)
        futures = [(task_id, future) for task_id, future, _ in self.waits]
        query = partial(ended, task_ids=list(dict(futures)), path=self._engine.db_path)
        try:
            self._endings.add(futures)
            reading = start_on_own_thread(partial(self._engine.database.read_without_snapshot, query))
        except (EngineError, RuntimeError) as error:  # The process may be exiting, or out of threads.
            resolve([(future, error) for _, future in futures])
        else:
            reading.add_done_callback(self._end)

    def _end(self, reading: asyncio.Future[dict[str, Any]]) -> None:
        error = reading.exception()
        over = {} if error else reading.result()
        for task_id, future, seconds in self.waits:
            if error or task_id in over:
                resolve([(future, error or over[task_id])])
            elif seconds is not None:
                alarm = self._loop.call_later(seconds, resolve, [(future, False)])
                future.add_done_callback(partial(_cancel, alarm))


def _cancel(alarm: asyncio.TimerHandle, _: object) -> None:
    alarm.cancel()


_next_reads: Final[WeakValueDictionary[tuple[int, Endings], _FirstRead]] = WeakValueDictionary()
"""The read that new waits join, by `id(loop)` and `Endings`."""

at_fork(after_in_child=_next_reads.clear)
