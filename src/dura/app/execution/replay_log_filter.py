"""Keeps a replay from logging again what earlier runs have logged between the steps.

A log line is held back while the history has a call that the function has not reached yet. If the function
then reaches such a call, an earlier run has logged the line already, so the line is dropped. If the function
ends or does something new instead, the line is logged at that moment. So a replay that fails, or takes
another path after a deploy, does not lose its last lines.

Two kinds of lines are never held back. A library's line reports something that has really happened again. A
warning or an error that is missing from the task's stored log may be new.
"""

import logging
import sys
from collections.abc import Callable, Reversible
from contextlib import suppress
from contextvars import copy_context
from functools import cache, partial
from inspect import currentframe
from threading import get_ident
from typing import Final, cast

from dura.app.execution.current_execution import context_of_run
from dura.app.execution.execution import Execution
from dura.app.replay.failure_policy import decisive, is_stored_as
from dura.base.reserved_names import RATE_STEP
from dura.base.states import Handling
from dura.errors import EngineError
from dura.store.waits.streams import BETWEEN_STEPS
from dura.workers.background.progress_and_log_buffer import StoredLog, withhold_with
from dura.workers.exception_text import chain_of
lazy from dura.app.definitions.code_checksums import OwnCode

_MAX_HELD_LINES: Final = 10_000
"""At most this many lines are held back, to bound a replay's memory. Further lines are logged at once."""


class ReplayLog:
    """Holds back the log lines of one call of a task's function.

    Create it on the function's thread. It adds itself to the run's `parts`.

    A "place" is the index of an outcome in the history. The calls that earlier runs have left open share the
    place after the last outcome. A log line has the place of the last outcome that the function received
    before logging it.
    """

    def __init__(self, run: Execution) -> None:
        history, self._replay, self._parts = run.replay.history, run.replay, run.parts
        self._places = {step: place for place, step in enumerate(history.outcomes)}
        waits = [step for step, is_unreached in history.waits.items() if not is_unreached]
        owed = history.stopped_at
        if run.replay.ending is not None:
            # The task's waits were deleted when it failed or was cancelled. The stored record of its undo
            # steps (`owed`) still names calls that it was waiting for.
            waits += owed.open
        left_open = {*waits, *history.attempts, *history.last_writes} - {BETWEEN_STEPS, RATE_STEP}
        self._ahead = self._places | dict.fromkeys(left_open.difference(self._places), len(self._places))
        """The calls of earlier runs that this replay has not reached yet.

        Maps each call's name to its index in the history, and is sorted by that index.
        """
        records = (each for series in history.series.values() for each in series)
        optional = [each.step for each in records if each.handling == Handling.FATAL_ERROR]
        for step in (*history.unreached, *history.failure_path, *optional):
            self._ahead.pop(step, None)
        self._parked_at: int | None = None
        """The index of the latest outcome when this attempt was last parked (suspended), or None.

        It is only set for an async function. Such a function is parked only when all of its coroutines are
        waiting. So the earlier run has logged every line up to this index.
        """
        if run.loop is not None and owed.after in history.of_this_attempt:
            is_parked = bool(owed.open) and all(step in self._ahead for step in owed.open)
            self._parked_at = self._places.get(owed.after) if is_parked else None
        self._held: list[tuple[int, Callable[[], object]]] = []
        self._calls_seen, self._thread = len(run.replay.calls), get_ident()
        self._function, self._engine, self._task_id = run.definition.fn, run.engine, run.claim.task.task_id
        _intercept_logging()
        run.parts[ReplayLog] = self

    def withholds(self, record: logging.LogRecord, handle: Callable[[], object]) -> bool:
        """Return whether a record must not be logged now. `handle` logs it, and may be called later."""
        # Lines from other threads are never held back, since their order relative to the function's calls is
        # not fixed.
        if get_ident() != self._thread:
            return False
        if self._replay.finished:
            self.close()
            return False
        self._drop_repeated()
        if len(self._held) >= _MAX_HELD_LINES or _reports_own_error(record):
            return False
        place = self._place()
        if self._replay.ending is not None or next(reversed(self._ahead.values()), -1) > place:
            if self._may_be_new(record):
                return False
            self._held.append((place, partial(copy_context().run, handle)))
            return True
        self._release()
        return self._parked_at is not None and place <= self._parked_at and not self._may_be_new(record)

    def close(self, error: BaseException | None = None) -> None:
        """Stop holding back log lines, and log the held lines that are not known to be repeats.

        `error` is the exception that ended the task's function, if any.
        """
        if self._parts.get(ReplayLog) is not self or self._parts.pop(ReplayLog, None) is None:
            return
        ending = self._replay.ending
        if ending is not None and error is not None and is_stored_as(decisive(error), ending.reason):
            # The function has raised the error that failed the task, so an earlier run has logged all of
            # these lines.
            return
        self._drop_repeated()
        self._release()

    def _may_be_new(self, record: logging.LogRecord) -> bool:
        # The logger's name would not tell whose line it is: applications and libraries use each other's loggers.
        frame = currentframe()
        while frame is not None and frame.f_code.co_filename != record.pathname:
            frame = frame.f_back
        if frame is None or not OwnCode(self._function).has(frame):
            return True
        if record.levelno < logging.WARNING:
            return False
        if StoredLog not in self._parts:  # For an async function, the stored log was read in advance.
            self._parts[StoredLog] = StoredLog(self._engine, self._task_id)
        return not self._parts[StoredLog].has(record)

    def _drop_repeated(self) -> None:
        calls = self._replay.calls[self._calls_seen :]
        self._calls_seen += len(calls)
        # The function has reached a recorded call, so an earlier run has logged the lines that precede it.
        # Drop only those, and not all held lines: after a requeue, a call in an exception handler may have an
        # older index than lines that were just logged.
        if (reached := max((self._ahead.pop(step, -1) for step in calls), default=-1)) >= 0:
            self._held = [line for line in self._held if line[0] >= reached]

    def _place(self) -> int:
        delivered = cast("Reversible[str]", self._replay.delivered)
        try:
            return next((self._places[step] for step in reversed(delivered) if step in self._places), -1)
        except RuntimeError:  # Another thread added an outcome to `delivered` during the iteration.
            return len(self._places)

    def _release(self) -> None:
        held, self._held = self._held, []
        for _, handle in held:
            # An error in one of the application's log filters must not fail the current step, which did not
            # log this line.
            with suppress(Exception):
                handle()


def read_stored_log(run: Execution) -> None:
    """Read the task's stored log now, so that `ReplayLog` need not do so on an event loop."""
    run.parts[StoredLog] = StoredLog(run.engine, run.claim.task.task_id)


def _reports_own_error(record: logging.LogRecord) -> bool:
    """Return whether a log record is about an exception that was really raised in this run.

    Such a record may be news, so it is not held back. An exception that dura replays from the store does not
    count.
    """
    error = record.exc_info[1] if isinstance(record.exc_info, tuple) else None
    if error is None and record.levelno >= logging.ERROR:
        error = sys.exception()
    # The cause of a stored failure is rebuilt and never raised, so it has no traceback.
    if error is None or error.__traceback__ is None:
        return False
    # An asyncio timeout is ruled out too: its chain has a `CancelledError`, which is not an `Exception`.
    return all(isinstance(each, Exception) and not isinstance(each, EngineError) for each in chain_of(error))


@cache
def _intercept_logging() -> None:
    withhold_with(_withholds)


def _withholds(record: logging.LogRecord, handle: Callable[[], object]) -> bool:
    context = context_of_run.get()
    log = None if context is None else context._run.parts.get(ReplayLog)  # noqa: SLF001 - as in `current_execution`
    return log is not None and log.withholds(record, handle)
