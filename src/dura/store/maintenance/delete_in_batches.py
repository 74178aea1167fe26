"""Removes tasks in short transactions, so that other writers are hardly delayed.

`delete_expired` and `erase_tasks` choose the tasks.

A task is removed together with its runs, checkpoints, waits, messages and items. If there are very many, the
task's own row is removed first, so that nobody can requeue half a task. A chore names the task until the rest
is gone too.

Freed pages are returned to the file system a few at a time. VACUUM is never used, because it rewrites the
whole file while it holds the write lock.
"""

import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence, Sized
from contextlib import contextmanager, suppress
from functools import partial
from time import sleep
from typing import Final

from dura.base.clock import add_seconds
from dura.base.ids import new_id
from dura.base.reserved_names import ANSWER
from dura.base.states import OutcomeKind
from dura.db.backend import Backend
from dura.db.damaged_values import any_text, fetch
from dura.db.sqlite.database import Database
from dura.db.statement import Statement
from dura.db.tables import catalog
from dura.db.tables.task_counters import COUNTED_STATE, remove_zeros, uncount_failures_of
from dura.db.transaction import Transaction
from dura.errors import DamagedValue, StoreError
from dura.store.maintenance import resumable_jobs
from dura.store.maintenance.resumable_jobs import Chore
from dura.store.maintenance.retention import IS_KEPT
from dura.store.operators import audit_log
from dura.store.queries.engine_queries import UNACKNOWLEDGED, readable
from dura.store.statistics.recorder import record
from dura.store.statistics.time_series import REMOVED_BY_HOUR, REMOVED_LATELY, RemovedCounts
from dura.store.steps import irreversible_steps
lazy from dura.store.scheduling.schedules import record_failures

BATCH: Final = 100
"""Number of tasks, events, rows or pages that one transaction removes, which takes one or two milliseconds."""

_PAUSE_SECONDS: Final = 0.003
"""The pause between two transactions, in which processes that poll for the write lock can get it."""

_BELONGINGS: Final = tuple(
    name for name, table in reversed(catalog.ALL.items()) if table.belongs_to_task and name != "waits"
)
"""The tables in which a task's rows are removed in batches, with its runs last. Its waits are removed at once."""

CHOSEN: Final = "SELECT t.task_id FROM json_each(?) CROSS JOIN tasks t ON t.rowid = CAST(value AS INTEGER)"
"""Selects task ids by the tasks' rowids, so that it also works for ids that are not valid UTF-8."""

_MAX_DEPENDENT_ROWS: Final = 1_000
"""Maximum rows per table that are removed in the same transaction as the tasks that they belong to."""

HAS_ENDED: Final = "+t.state IN ('completed', 'failed', 'cancelled')"

REMOVE_ANSWERS: Final = f"""
    DELETE FROM events WHERE emitted_at = ? AND +event_name >= '{ANSWER}' AND +event_name < '{ANSWER[:-1]};'
    AND json_extract(payload, '$.question') = ?
        AND NOT EXISTS (SELECT 1 FROM waits w WHERE w.event_name = events.event_name)
"""  # noqa: S608 - constants
"""Deletes the event of an answer. Only its time and its question link that event to a task."""

ROWID_COLUMN: Final = 0
"""Index of the task's rowid in the rows of the queries that are passed to `locked_rows`."""

BY_PARENT: Final = "json_each(?) pick CROSS JOIN tasks t ON t.parent_id = pick.value"

FREE_SLOTS: Final = "SELECT rowid FROM dura_rate_slots WHERE free_at < ? ORDER BY free_at LIMIT ?"

_SCHEDULED_FAILURES: Final = f"""
    SELECT s.name, t.task_id, t.terminal_at FROM json_each(?) pick
    CROSS JOIN tasks t ON t.rowid = CAST(pick.value AS INTEGER) CROSS JOIN dura_schedules s ON s.name = t.schedule
    WHERE +t.state = 'failed' AND {UNACKNOWLEDGED} AND s.added = 0
"""  # noqa: S608 - a constant


class Removal:
    """One cleanup or erasure. It runs its transactions, and keeps its entry in the audit log up to date.

    Args:
        database: The store.
        by: Who removes the tasks and why, for the audit.
        target: Which tasks these are, for the audit.
        progress: Called with `removed` after each transaction that has removed tasks.
        stopped: Called before each transaction. If it returns true, the removal ends early.
    """

    def __init__(
        self,
        database: Backend,
        by: audit_log.Actor,
        target: str,
        progress: Callable[[int], object] | None = None,
        stopped: Callable[[], bool] | None = None,
    ) -> None:
        self._database, self._progress, self._stopped = database, progress, stopped
        self._by, self._target, self._entry_id = by, target, new_id()
        self._has_stopped = False
        self.removed = 0

    @contextmanager
    def running(self, *, ended_before: str) -> Iterator[None]:
        """Let the block remove tasks that ended before this time, which are first added to the statistics.

        The block may use the disk space that a SQLite store keeps in reserve. Afterwards, that space is
        reserved again before other writers can use it up.
        """
        database = self._database
        self._make_room()
        try:
            self._write_note("removed 0, not finished")
            with suppress(DamagedValue):  # Continue, since the block may remove the damaged task.
                record(database, before_removal=ended_before)
            yield
            self._write_note(f"removed {self.removed}{', stopped' if self._has_stopped else ''}")
        finally:
            if isinstance(database, Database):
                database.make_room()
                database.reserve.keep(at_any_cost=True)

    def remove[Todo: Sized](
        self, batch: Callable[[Transaction, int, Todo], tuple[int, Todo]], todo: Todo
    ) -> None:
        """Call `batch(tx, most, todo)` in one transaction after another, until nothing is left to do.

        It examines up to `most` tasks, and returns how many it has removed and what is left of `todo`.
        """

        def noted(tx: Transaction, most: int) -> tuple[int, Todo]:
            count, rest = batch(tx, most, todo)
            if count:
                self._note(tx, f"removed {self.removed + count}, not finished")
            return count, rest

        while todo and self._may_continue():
            count, todo = self._write_batch(noted)
            self.removed += count
            if count and self._progress is not None:
                self._progress(self.removed)
            sleep(_PAUSE_SECONDS)

    def finish(self, *others: Callable[..., int]) -> None:
        """Delete what removed tasks have left, run the operations `others`, and release rate slots and free pages.

        This includes the rows that earlier, interrupted removals have left.
        """
        for work in (
            _resume,
            *others,
            _remove_rate_slots,
            remove_zeros,
            lambda tx, most: tx.free_pages(most),
        ):
            while self._may_continue() and self._write_batch(work):
                sleep(_PAUSE_SECONDS)

    def _may_continue(self) -> bool:
        self._has_stopped = self._has_stopped or (self._stopped is not None and self._stopped())
        return not self._has_stopped

    def _write_batch[R](self, work: Callable[..., R]) -> R:
        """Run `work(tx, most=...)` in a transaction, and retry with smaller batches while the disk is too full."""
        database, most = self._database, BATCH
        while True:
            before = database.failed_write
            try:
                return database.write(partial(work, most=most))
            except StoreError:
                failed = database.failed_write
                if most == 1 or failed is before or failed is None or failed[0] != "full":
                    raise
                self._make_room()
                most = max(most // 4, 1)

    def _make_room(self) -> None:
        if isinstance(self._database, Database):
            self._database.make_room()

    def _write_note(self, after: str) -> None:
        if self._by.actor is not None:
            self._database.write(partial(self._note, after=after))

    def _note(self, tx: Transaction, after: str) -> None:
        audit_log.record(tx, self._by, "cleanup", self._target, after=after, entry_id=self._entry_id)


def remove(tx: Transaction, rows: Sequence[int], *, ended_before: str) -> int:
    """Remove the locked tasks that have these rowids. Returns how many."""
    if not rows:
        return 0
    irreversible_steps.before_removal(tx, rows)
    chosen = json.dumps(rows)
    for counted in (REMOVED_BY_HOUR, REMOVED_LATELY):
        if ended_before > (oldest := add_seconds(tx.now, -counted.kept_seconds)):
            _count_removed(tx, chosen, counted, oldest)
    uncount_failures_of(tx, chosen)
    _record_scheduled_failures(tx, chosen)
    tx.execute(f"DELETE FROM waits WHERE task_id IN ({CHOSEN})", (chosen,))  # noqa: S608 - constants
    for table in _BELONGINGS:
        if _remove_of(tx, table, CHOSEN, chosen, _MAX_DEPENDENT_ROWS) == _MAX_DEPENDENT_ROWS:
            _record_rest(tx, table, chosen)
    with any_text(tx.connection):
        # Count what was removed, not what was found: a damaged index can name rows that do not exist.
        removed = tx.execute(
            f"DELETE FROM tasks WHERE task_id IN ({CHOSEN}) RETURNING queue, task_name, {COUNTED_STATE}",  # noqa: S608
            (chosen,),
        ).fetchall()
    for queue, name, state in removed:
        # For a name that is not UTF-8 the counter is unknown. `dura check --repair` corrects it.
        if type(queue) is type(name) is str:
            tx.count_transition(queue, name, state, None)
    return len(removed)


def erase_rows(tx: Transaction, rows: Mapping[str, int]) -> None:
    """Remove locked tasks, the events of their answers, and the copies of their arguments in other rows.

    `rows` maps each task's id to its rowid.
    """
    ids = json.dumps([*rows])
    answers = (
        "SELECT c.state FROM json_each(?) pick CROSS JOIN checkpoints c ON c.task_id = pick.value WHERE "
        "c.kind = ?"
    )
    for (stored,) in fetch(tx.connection, answers, (ids, OutcomeKind.ANSWER)):
        if isinstance(answer := readable(stored), dict):
            tx.execute(REMOVE_ANSWERS, (answer.get("at"), answer.get("question")))
    tx.executemany(
        "UPDATE checkpoints SET params = NULL WHERE child_id = ? AND params IS NOT NULL",
        [(task_id,) for task_id in rows],
    )
    # The report of a killed pool stays until another pool reports, and a step's name may hold a value.
    tx.execute("DELETE FROM dura_stale_runs WHERE task_id IN (SELECT value FROM json_each(?))", (ids,))
    remove(tx, [*rows.values()], ended_before=tx.now)


def record_parents(tx: Transaction, removed: Collection[str]) -> None:
    """Add a chore for each of these removed tasks that still has children, which any later cleanup removes."""
    sql = (
        "SELECT pick.value FROM json_each(?) pick WHERE (SELECT 1 FROM tasks t WHERE t.parent_id = "
        "pick.value LIMIT 1) IS NOT NULL"
    )
    parents = tx.execute(sql, (json.dumps(sorted(removed)),)).fetchall()
    resumable_jobs.record(tx, Chore.FAMILY, [task_id for (task_id,) in parents])


def _resume(tx: Transaction, most: int) -> bool:
    """Remove up to `most` children or rows that removed tasks have left, and return whether any work was done."""
    batches: dict[Chore, resumable_jobs.Batch] = {
        Chore.FAMILY: partial(_remove_children, most=most),
        Chore.REMOVAL: partial(_remove_rest, most=most),
    }
    return resumable_jobs.resume(tx, most, batches)


def _remove_children(tx: Transaction, parents: Sequence[str], most: int) -> bool:
    """Remove up to `most` children of these erased parents. If none can be removed, finish the parents' chores."""
    sql = f"SELECT t.rowid, t.task_id FROM {BY_PARENT} WHERE {HAS_ENDED} AND NOT {IS_KEPT} LIMIT ?"  # noqa: S608
    if ready := {
        task_id: row for row, task_id in tx.locked_rows(sql, (json.dumps(parents), most), task=ROWID_COLUMN)
    }:
        erase_rows(tx, ready)
        record_parents(tx, ready)
        return True
    return resumable_jobs.finish(tx, Chore.FAMILY, parents)


def _remove_rate_slots(tx: Transaction, most: int) -> int:
    """Remove up to `most` records of calls that no longer count towards a rate limit, and return how many."""
    return tx.changes((f"DELETE FROM dura_rate_slots WHERE rowid IN ({FREE_SLOTS})"), (tx.now, most))  # noqa: S608 - a constant


def _record_scheduled_failures(tx: Transaction, chosen: str) -> None:
    """Record in the declared schedules which of the chosen tasks have failed without anybody dealing with that."""
    rows = fetch(tx.connection, _SCHEDULED_FAILURES, (chosen,))
    for name in sorted({name for name, _, _ in rows if type(name) is str}):
        record_failures(tx, name, {task_id: str(at) for _, task_id, at in rows})


def _count_removed(tx: Transaction, chosen: str, counted: RemovedCounts, oldest: str) -> None:
    """Add the tasks being removed to the counts for the monitor's charts, and delete counts before `oldest`."""
    tx.lock_name("dura_removed_counts")
    tx.execute(
        f"""
        INSERT INTO dura_removed_counts (seconds, period, completed, failed)
        SELECT {counted.seconds}, period, sum(completed), sum(1 - completed) FROM (
            SELECT substr(t.terminal_at, 1, {counted.chars}) AS period, 1 AS completed
            FROM json_each(?) CROSS JOIN tasks t ON t.rowid = CAST(value AS INTEGER) WHERE t.state = 'completed'
            UNION ALL SELECT substr(r.failed_at, 1, {counted.chars}), 0
            FROM ({CHOSEN}) pick CROSS JOIN runs r ON r.task_id = pick.task_id WHERE +r.state = 'failed'
        ) ends WHERE period >= ? AND period < '9999' GROUP BY period
        ON CONFLICT (seconds, period) DO UPDATE SET completed = dura_removed_counts.completed + excluded.completed,
            failed = dura_removed_counts.failed + excluded.failed
        """,  # noqa: S608 - constants
        (chosen, chosen, oldest),
    )
    tx.execute("DELETE FROM dura_removed_counts WHERE seconds = ? AND period < ?", (counted.seconds, oldest))


def _remove_of(tx: Transaction, table: str, tasks: str, chosen: str | int, most: int) -> int:
    """Delete up to `most` rows of `table` that belong to certain tasks, and return how many.

    `tasks` is a query for the ids of those tasks, and `chosen` is its parameter.
    """
    found = (
        f"SELECT own.rowid FROM ({tasks}) pick CROSS JOIN {table} own ON own.task_id = pick.task_id LIMIT ?"  # noqa: S608
    )
    # PostgreSQL gets ANY instead of IN. With IN, it would repeat the subquery for each row if its statistics
    # say that the table is empty.
    removal = Statement(
        sqlite=f"DELETE FROM {table} WHERE rowid IN ({found})",  # noqa: S608 - constants
        postgres=f"DELETE FROM {table} WHERE rowid = ANY (ARRAY({found}))",  # noqa: S608 - constants
    )
    return tx.changes(removal, (chosen, most))


def _record_rest(tx: Transaction, table: str, chosen: str) -> None:
    """Add a chore for each chosen task that still has rows in `table`."""
    tx.execute(
        f"""
        INSERT INTO dura_chores (kind, subject) SELECT '{Chore.REMOVAL}', pick.task_id FROM ({CHOSEN}) pick
        WHERE EXISTS (SELECT 1 FROM {table} own WHERE own.task_id = pick.task_id) ON CONFLICT DO NOTHING
        """,  # noqa: S608 - constants
        (chosen,),
    )


def _remove_rest(tx: Transaction, _task_ids: Sequence[str], most: int) -> bool:
    """Delete up to `most` leftover rows of one removed task, and its chore after the last of them."""
    # The chore is addressed by its rowid, since a damaged task id cannot be passed as a value.
    chore = tx.execute("SELECT rowid FROM dura_chores WHERE kind = ? LIMIT 1", (Chore.REMOVAL,)).fetchone()
    if chore is None:
        return False
    for table in _BELONGINGS:
        most -= _remove_of(
            tx, table, "SELECT subject AS task_id FROM dura_chores WHERE rowid = ?", chore[0], most
        )
    if most:
        tx.execute("DELETE FROM dura_chores WHERE rowid = ?", chore)
    return True
