"""Waits for a task's end on behalf of code outside of tasks, and reads its result."""

# ruff: noqa: SLF001 - these functions implement methods of `Handle`

from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from json import JSONDecodeError
from typing import Any, Final
lazy import asyncio

from dura.app.definitions import store_override
from dura.app.definitions.task_definition import Definition, Reference
from dura.base.log import logger_of
from dura.base.runtime.threads import refuse_to_block
from dura.base.states import TERMINAL
from dura.base.system.processes.signals import is_done
from dura.db.concurrency.async_thread_pools import start_on_own_thread
from dura.errors import EngineError, EventTimeout, TaskFailed, TaskNotFound, TransactionError
from dura.records.step_outcomes import Stored, task_in
from dura.store.queries.engine_queries import task_end
from dura.store.queries.task_info import full_info
from dura.values.codecs.classes import reread
from dura.values.stored_json import decode
lazy from dura.app.client import run_off_loop
lazy from dura.app.execution.failures.describe_failure import failure_of
lazy from dura.app.replay.placeholders import Missing

logger = logger_of("dura.app")

_HINT_SECONDS: Final = 5.0
"""Seconds that `result` waits before it logs a warning that no worker has taken the task."""

_CAUSE_SECONDS: Final = 1.0
"""Minimum timeout, in seconds, at which a timed-out `result` checks whether the task lacks a worker.

Shorter timeouts are used for polling, which must stay cheap.
"""

_WORKER_CHECK_SECONDS: Final = 1.0
"""Maximum seconds that `aresult` spends on checking whether the task lacks a worker."""

_REQUEUED: Final = sentinel("_REQUEUED")
"""What `_outcome` returns for a task that was requeued since its end was noticed. The wait then begins again."""

_hinting: Final[set[Definition]] = set()
"""The tasks for which a call of `aresult` is waiting to log the hint."""


def result(handle: Reference, seconds: float | None) -> Any:
    """Implement `Handle.result`."""
    if handle._definition.app.engine.database.in_transaction():
        raise TransactionError(
            f"no worker can run task {handle.task_id} while this transaction is open. Wait for its result "
            "after the block."
        )
    while True:
        _wait(handle, seconds)
        if (outcome := _outcome(handle)) is not _REQUEUED:
            return outcome


async def aresult(handle: Reference, seconds: float | None) -> Any:
    """Implement `Handle.aresult`."""
    definition, alarm = handle._definition, None
    # Only one call at a time sets a timer for the hint, since thousands may be waiting behind a backlog.
    if definition not in _hinting and (seconds is None or seconds > _HINT_SECONDS):
        _hinting.add(definition)
        alarm = asyncio.get_running_loop().call_later(_HINT_SECONDS, _hint_once, handle, context=Context())
    try:
        end = await run_off_loop.wait_for_end(definition.app, handle.task_id, seconds)
    finally:
        if alarm is not None:
            alarm.cancel()
            _hinting.discard(definition)
    if end is False:
        is_long = seconds is not None and seconds >= _CAUSE_SECONDS
        raise _late(handle, seconds, lacks_worker=is_long and await _alacks_worker(handle))
    if end is not None:
        try:
            value, codec = decode(end.decode()), definition.returns
            # A result of the application's classes is loaded on a thread, since their validators may block.
            if codec.keeps or type(value) in codec.as_is:
                return codec.load(value)
        except ValueError, EngineError:
            pass  # `_outcome` reports the damaged or unfit value.
    outcome = await run_off_loop.awaited(_outcome, handle)
    return await aresult(handle, seconds) if outcome is _REQUEUED else outcome


def result_now(handle: Reference) -> Any:
    """Return the result of a task that has ended, or raise `EventTimeout`. A sandbox runs no task for this."""
    if (outcome := _outcome(handle)) is _REQUEUED:
        raise _late(handle, 0)
    return outcome


def read_end(
    handle: Reference, end: Stored | None, seconds: float | None, missing: Callable[[], Missing] | None = None
) -> Any:
    """Return the result in `end`, the task's stored end, or raise the task's failure or a timeout."""
    if end is None or end.value is None:
        raise _late(handle, seconds)
    state, value = task_in(end)
    if state == "removed":
        raise TaskNotFound.of(handle.task_id)
    if state == "completed":
        return handle._definition.returns.load(value)
    raise failure_of(handle._definition.name, handle.task_id, state, value, missing=missing)


def _wait(handle: Reference, seconds: float | None) -> None:
    ended = handle._definition.app.endings.future(handle.task_id)
    try:
        if handle._definition.app.engine.get_task(handle.task_id).state in TERMINAL:
            return
        refuse_to_block("await handle.aresult()", seconds)
        hint = _HINT_SECONDS if seconds is None else min(_HINT_SECONDS, seconds)
        if is_done(ended, hint):
            return
        if hint != seconds:
            _hint(handle)
            if is_done(ended, None if seconds is None else seconds - hint):
                return
        is_long = seconds is not None and seconds >= _CAUSE_SECONDS
        raise _late(handle, seconds, lacks_worker=is_long and _lacks_worker(handle))
    finally:
        ended.cancel()


def _lacks_worker(handle: Reference) -> bool:
    """Whether the task is due but has never started. False if the store cannot be read."""
    engine = handle._definition.app.engine
    try:
        with engine.database.reconnecting_until(lambda: True):
            info = engine.database.read(partial(full_info, task_id=handle.task_id))
            if info.state != "pending" or info.started_at is not None or info.available_at is None:
                return False
            return info.available_at <= engine.now()
    except EngineError:
        return False


async def _alacks_worker(handle: Reference) -> bool:
    try:
        async with asyncio.timeout(_WORKER_CHECK_SECONDS):
            return await run_off_loop.awaited(_lacks_worker, handle)
    except TimeoutError:
        return False


def _hint_once(handle: Reference) -> None:
    if not store_override.of_process and handle._definition.warnings.is_first("no worker"):
        with suppress(RuntimeError):  # The process is exiting.
            start_on_own_thread(partial(_hint, handle))


def _hint(handle: Reference) -> None:
    if _lacks_worker(handle):
        name = handle._definition.name
        logger.warning("%s: no worker has taken task %s yet. %s", name, handle.task_id, _advice(handle))


def _advice(handle: Reference) -> str:
    return (
        "If no worker is running, start some with `with app.workers():`, or `dura worker MODULE:APP`. "
        f"If some are running, check that their store is {handle._definition.app.engine.db_path}, "
        "that they serve the task's queue, and that they import its module. "
        "The workers may also be busy, or the queue may be paused or at its limit. "
        f"`dura why STORE {handle.task_id}` shows the cause"
    )


def _late(handle: Reference, seconds: float | None, *, lacks_worker: bool = False) -> EventTimeout:
    within = "in time" if seconds is None else f"within {seconds:g} s"
    cause = f". No worker has taken it yet. {_advice(handle)}" if lacks_worker else ""
    return EventTimeout(f"task {handle.task_id} ({handle._definition.name}) has not ended {within}{cause}")


def _outcome(handle: Reference) -> Any:
    engine = handle._definition.app.engine
    end = engine.database.read_without_snapshot(partial(task_end, task_id=handle.task_id))[0]
    # The state is checked too, so that a damaged row without a time of ending cannot cause an endless loop.
    if end is None and engine.get_task(handle.task_id).state not in TERMINAL:
        return _REQUEUED
    try:
        return reread(partial(read_end, handle), end, None)
    except JSONDecodeError:
        engine.get_task(handle.task_id)  # This raises an error that names the damage.
        raise
    except TaskFailed as failed:
        if sandbox := store_override.of_sandbox():
            sandbox.note_failure(failed)
        raise
