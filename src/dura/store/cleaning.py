"""Removes tasks from the store in many short transactions, so that other writers are not blocked for long.

`clean_up` removes tasks by age, and `erase` removes a selection of tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from time import sleep
from typing import Final, TypeVar

from dura.base.ids import new_id
from dura.base.states import TERMINAL
from dura.db.backend import Backend
from dura.db.counts import remove_zeros
from dura.db.sqlite.database import Database
from dura.db.transaction import Transaction
from dura.errors import DamagedValue, StoreError
from dura.store import audit, cleanup, erasure
from dura.store.retention import Cutoffs

R = TypeVar("R")


@dataclass(kw_only=True, slots=True)
class PoolCleanup:
    """The settings of a pool's automatic cleanup, while the pool calls a subclass's override of `cleanup`.

    They reach the base method through the context variable `pool_cleanup`, because a single `ttl` cannot
    express retentions per task, and because the override may not pass its arguments on.
    """

    path: str
    """The store that these settings apply to. The override may also clean up other stores."""
    cutoffs: Cutoffs
    stopped: Callable[[], bool]
    removed: int = 0

    def run(
        self,
        database: Backend,
        by: audit.Actor,
        progress: Callable[[int], object] | None,
        stopped: Callable[[], bool] | None,
    ) -> int:
        """Run the cleanup, and return how many tasks were removed. Either `stopped` callback can end it early."""

        def is_stopped() -> bool:
            return self.stopped() or (stopped is not None and stopped())

        removed = clean_up(database, self.cutoffs, by, progress=progress, stopped=is_stopped)
        self.removed += removed
        return removed


pool_cleanup: Final[ContextVar[PoolCleanup | None]] = ContextVar("dura_pool_cleanup", default=None)


def clean_up(
    database: Backend,
    cutoffs: Cutoffs,
    by: audit.Actor,
    *,
    progress: Callable[[int], object] | None = None,
    stopped: Callable[[], bool] | None = None,
) -> int:
    """Remove the tasks and events that are older than their cutoffs, and return how many tasks were removed.

    `DurableEngine.cleanup` describes `progress` and `stopped`.
    """
    entry_id, removed, halted, passed = new_id(), 0, False, set[str]()

    def note(tx: Transaction, after: str) -> None:
        target = f"tasks that ended before {cutoffs.usual}"
        audit.record(tx, by, "cleanup", target, after=after, entry_id=entry_id)

    def remove_tasks(tx: Transaction, most: int, after: cleanup.Cursor) -> tuple[int, cleanup.Cursor | None]:
        count, cursor = cleanup.remove_tasks(tx, most, plan, after, passed)
        if count:
            note(tx, f"removed {removed + count}, not finished")
        return count, cursor

    def is_halted() -> bool:
        nonlocal halted
        halted = halted or (stopped is not None and stopped())
        return halted

    with _reserved_disk_space(database):
        if by.actor is not None:
            database.write(lambda tx: note(tx, "removed 0, not finished"))
        _record_series(database, max(map(cutoffs.latest, TERMINAL)))
        plan = database.read(partial(cleanup.plan, cutoffs=cutoffs, now=database.now()))
        cursor: cleanup.Cursor | None = cleanup.START
        while cursor is not None and not is_halted():
            count, cursor = _write_batch(database, partial(remove_tasks, after=cursor))
            removed += count
            if count and progress is not None:
                progress(removed)
            sleep(cleanup.PAUSE)
        unneeded = database.read(partial(cleanup.events_unneeded_before, cutoff=cutoffs.events))
        remove_events = partial(cleanup.remove_events, before=min([unneeded, *passed]))
        _finish(database, remove_events, cleanup.remove_rate_slots, is_halted=is_halted)
        if by.actor is not None:
            database.write(lambda tx: note(tx, f"removed {removed}{', stopped' if halted else ''}"))
    return removed


def erase(
    database: Backend,
    selection: erasure.Selection,
    by: audit.Actor,
    chosen_by: str,
    progress: Callable[[int], object],
) -> list[erasure.Member]:
    """Remove the removable tasks of a selection, and any rows that an interrupted removal has left behind.

    Args:
        database: The store.
        selection: The tasks to remove.
        by: Who removes them and why, for the audit.
        chosen_by: The criteria that selected the tasks, without their values, for the audit.
        progress: Called after each transaction with the number of tasks removed so far.

    Returns:
        The tasks that could not be removed.
    """
    members, entry_id, removed = selection.removable, new_id(), set[str]()

    def note(tx: Transaction, after: str) -> None:
        audit.record(tx, by, "cleanup", f"tasks chosen by {chosen_by}", after=after, entry_id=entry_id)

    def remove(tx: Transaction, most: int, start: int) -> tuple[set[str], int]:
        batch = rest[start : start + most]
        runs = {each.task_id: each.run_id for each in batch}
        gone = erasure.remove_members(tx, runs, with_descendants=not selection.spared)
        note(tx, f"removed {len(removed) + len(gone)}, not finished")
        return gone, start + most

    with _reserved_disk_space(database):
        if members:
            _record_series(database, database.now())
            erasure.clear_audit(database, {each.task_id for each in members})
        rest: Sequence[erasure.Member] = members
        while rest:
            start = 0
            while start < len(rest):
                gone, start = _write_batch(database, partial(remove, start=start))
                removed |= gone
                progress(len(removed))
                sleep(cleanup.PAUSE)
            # Repeat while there is progress: a task may have been kept for another task that is now removed.
            left = [each for each in rest if each.task_id not in removed]
            rest = left if len(left) < len(rest) else []
        _finish(database, cleanup.remove_rate_slots, is_halted=lambda: False)
        database.write(erasure.forget_messages)
        left = erasure.remaining(database, (each for each in members if each.task_id not in removed))
        if members:
            database.write(lambda tx: note(tx, f"removed {len(members) - len(left)}"))
    return left


@contextmanager
def _reserved_disk_space(database: Backend) -> Iterator[None]:
    """Let the block use the disk space that a SQLite store keeps in reserve.

    Afterwards, the space is reserved again before other writers can use it up.
    """
    if not isinstance(database, Database):
        yield
        return
    database.make_room()
    try:
        yield
    finally:
        database.make_room()
        database.reserve.keep(at_any_cost=True)


def _write_batch(database: Backend, work: Callable[..., R]) -> R:
    """Run `work(tx, most=...)` in a transaction, where `most` is the batch size in rows, and return its result.

    If the disk is too full for that transaction, retry with smaller batches.
    """
    most = cleanup.BATCH
    while True:
        before = database.failed_write
        try:
            return database.write(partial(work, most=most))
        except StoreError:
            failed = database.failed_write
            if most == 1 or failed is before or failed is None or failed[0] != "full":
                raise
            if isinstance(database, Database):
                database.make_room()
            most = max(most // 4, 1)


def _record_series(database: Backend, cutoff: str) -> None:
    """Add the tasks that ended before `cutoff` to the statistics per task name, before they are removed."""
    from dura.store.recording import record

    with suppress(DamagedValue):  # Continue, since the cleanup may remove the damaged task.
        record(database, before_removal=cutoff)


def _finish(database: Backend, *others: Callable[..., int], is_halted: Callable[[], bool]) -> None:
    """Delete the leftover rows of removed tasks, run the operations `others`, and release the free pages.

    This includes the rows that earlier, interrupted cleanups have left.
    """
    for work in (
        erasure.resume_removals,
        *others,
        remove_zeros,
        cleanup.free_pages,
    ):
        while not is_halted() and _write_batch(database, work):
            sleep(cleanup.PAUSE)
