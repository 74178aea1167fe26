"""Removes the tasks and events whose retention has expired.

If the tasks in one state have different retentions, cleanup scans them by end time, up to the cutoff of the
shortest retention. It flags the tasks that it keeps as "spared", and stores how far it got. Later cleanups
find spared tasks by name, in the index `tasks_spared`. So a task that is kept for years is read only once,
and ending a task never has to update that index.

An event is removed if no wait refers to it, and it is older than both the retention and every unfinished
task, since such a task might still ask for it.
"""

import json
from collections.abc import Callable, Container, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, NamedTuple

from dura.base.clock import FOREVER, add_seconds
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import TERMINAL
from dura.db.backend import Backend
from dura.db.connection import Connection
from dura.db.damaged_values import any_text, fetch
from dura.db.statement import with_fragments
from dura.db.tables import meta_table
from dura.db.tables.task_counters import counts
from dura.db.transaction import Transaction
from dura.store.maintenance.delete_in_batches import CHOSEN, FREE_SLOTS, Removal, remove
from dura.store.maintenance.resumable_jobs import Chore
from dura.store.maintenance.retention import NEVER, Cutoffs, with_judged
from dura.store.operators.audit_log import Actor
from dura.store.queries.engine_queries import OLDEST_LIVE

_LOCK_FREE: Final = with_fragments(
    "SELECT t.rowid FROM json_each(?) CROSS JOIN tasks t ON t.rowid = CAST(value AS INTEGER) @skip_locked"
)

_UNNEEDED_EVENTS: Final = f"""
    SELECT event_name FROM events INDEXED BY events_emitted WHERE emitted_at < ?
    AND NOT EXISTS (SELECT 1 FROM waits w WHERE w.event_name = events.event_name)
    AND NOT EXISTS (SELECT 1 FROM dura_chores c WHERE c.kind = '{Chore.WAKE}' AND c.subject = events.event_name)
    ORDER BY emitted_at LIMIT ?
"""  # noqa: S608 - a constant

_TASKS_PER_SCAN: Final = 1_000
"""Number of tasks that `finds_tasks` examines per call."""

_SETTLED_SECONDS: Final = 60.0
"""Seconds by which a task's commit may lag behind its end time, which is read from the clock earlier."""


class Scan(NamedTuple):
    """A range for cleanup to examine: the tasks in one state that ended from `since` until `before`."""

    state: str
    before: str
    since: str = ""
    name: str | None = None
    """If set, the scan covers only the tasks with this name that an earlier cleanup flagged as `spared`."""
    spares: bool = False
    """Whether to flag the tasks that are kept as `spared`, so that the next cleanup can start after them."""
    complete_until: str = NEVER
    """The latest time at which that cleanup may start. Later tasks may be uncommitted, or were skipped as locked."""
    begins_anew: bool = False
    """Whether the scan starts over because the clock was set back, so that tasks may have ended in a scanned range."""
    after: tuple[str, int] = ("", 0)
    """The end time and the rowid of the last task that the scan has examined."""


class _Found(NamedTuple):
    """What one batch of a cleanup has found."""

    ended: list[int]
    """Rowids of the tasks to remove."""
    to_spare: list[int]
    looked_until: dict[str, str]
    """By state, the end time at which the next cleanup can start, once `ended` and `to_spare` are applied."""
    rest: list[Scan]


_NEXT_ENDED: Final = """tasks t INDEXED BY {}
    AND t.terminal_at < ? AND t.terminal_at >= ? AND (t.terminal_at, t.rowid) > (?, ?)
        ORDER BY t.terminal_at, t.rowid LIMIT ?
"""
_LOOK_AT: Final = f"""
    {with_judged(_NEXT_ENDED)}
    SELECT seq, terminal_at, task_name, spared, is_kept FROM judged ORDER BY terminal_at, seq
"""  # noqa: S608 - constants
_BY_STATE: Final = _LOOK_AT.format(
    "tasks_terminal WHERE t.state = ? AND t.state IN ('completed', 'failed', 'cancelled')"
)
_BY_NAME: Final = _LOOK_AT.format("tasks_spared WHERE t.spared = 1 AND t.task_name = ? AND t.state || '' = ?")


@dataclass(kw_only=True, slots=True)
class PoolCleanup:
    """The settings of a pool's automatic cleanup, which calls `DurableEngine.cleanup` or its override.

    They reach the base method through the context variable `pool_cleanup`, because a single `ttl` cannot express
    retentions per task, and because an override may not pass its arguments on.
    """

    path: str
    """The store that these settings apply to. The override may also clean up other stores."""
    cutoffs: Cutoffs
    stopped: Callable[[], bool]
    removed: int = 0

    def run(
        self,
        database: Backend,
        by: Actor,
        progress: Callable[[int], object] | None,
        stopped: Callable[[], bool] | None,
    ) -> int:
        """Run the cleanup, and return how many tasks were removed. Either `stopped` callback can end it early."""
        stops = {self.stopped, stopped or self.stopped}
        removed = clean_up(
            database, self.cutoffs, by, progress=progress, stopped=lambda: any(stop() for stop in stops)
        )
        self.removed += removed
        return removed


pool_cleanup: Final[ContextVar[PoolCleanup | None]] = ContextVar("dura_pool_cleanup", default=None)


def clean_up(
    database: Backend,
    cutoffs: Cutoffs,
    by: Actor,
    *,
    progress: Callable[[int], object] | None = None,
    stopped: Callable[[], bool] | None = None,
) -> int:
    """Remove the tasks and events that are older than their cutoffs, and return how many tasks were removed.

    `DurableEngine.cleanup` describes `progress` and `stopped`.
    """
    removing = Removal(database, by, f"tasks that ended before {cutoffs.usual}", progress, stopped)
    passed = set[str]()
    with removing.running(ended_before=max(map(cutoffs.latest, TERMINAL))):
        scans = database.read(partial(plan, cutoffs=cutoffs, now=database.now()))
        removing.remove(partial(remove_tasks, cutoffs=cutoffs, passed=passed), scans)
        unneeded = database.read(partial(_events_unneeded_before, cutoff=cutoffs.events))
        removing.finish(partial(_remove_events, before=min([unneeded, *passed])))
    return removing.removed


def plan(connection: Connection, cutoffs: Cutoffs, now: str) -> list[Scan]:
    """Return the ranges of ended tasks that a cleanup must scan to find all whose retention has expired."""
    scans, settled = [], add_seconds(now, -_SETTLED_SECONDS)
    names = counts(connection) if any(cutoffs.own.values()) else []
    for state in (each.value for each in TERMINAL):
        if not cutoffs.own[state]:
            scans.append(Scan(state, cutoffs.default(state)))
            continue
        scans += [
            Scan(state, span.before, span.since, name)
            for name in sorted({name for _, name, counted, _ in names if counted == state})
            for span in cutoffs.outlived(state, name)
        ]
        since = _stored_time(connection, f"cleanup.looked_until.{state}")
        scan = Scan(state, cutoffs.latest(state), since, spares=True, complete_until=settled)
        scans.append(scan._replace(since="", begins_anew=True) if since > now else scan)
    return [scan for scan in scans if scan.before != NEVER]


def remove_tasks(
    tx: Transaction, most: int, scans: Sequence[Scan], cutoffs: Cutoffs, passed: set[str]
) -> tuple[int, list[Scan]]:
    """Examine up to `most` tasks of the scans, and remove the expired ones that no other task needs.

    A task that another transaction has locked is left for the next cleanup. That transaction may be a
    requeue, so the task's events must be kept too. For that purpose, the earliest spawn time of the locked
    tasks is added to `passed`.

    Returns:
        The number of removed tasks, and what is left of the scans.
    """
    locked: set[int] = set()

    def rows(sql: str, values: Sequence[Any]) -> list[Any]:
        tasks = fetch(tx.connection, sql, values)
        if tasks and tx.is_remote:
            free = {row for (row,) in tx.execute(_LOCK_FREE, (json.dumps([task[0] for task in tasks]),))}
            tasks = fetch(tx.connection, sql, values)  # Read again, as they may have changed before the lock.
            locked.update(task[0] for task in tasks if task[0] not in free)
        return tasks

    found = _examine(rows, scans, cutoffs, most, locked)
    if locked:
        spawned = tx.execute(
            "SELECT min(enqueue_at || '') FROM tasks WHERE rowid = ANY (?)", (sorted(locked),)
        )
        passed.add(spawned.fetchone()[0] or FOREVER)
    if found.to_spare:
        tx.execute(f"UPDATE tasks SET spared = 1 WHERE task_id IN ({CHOSEN})", (json.dumps(found.to_spare),))  # noqa: S608 - constants
    removed = remove(tx, found.ended, ended_before=max(map(cutoffs.latest, TERMINAL)))
    for state, until in sorted(found.looked_until.items()):
        meta_table.put(tx, f"cleanup.looked_until.{state}", json.dumps(until))
    return removed, found.rest


def _examine(
    rows: Callable[[str, Sequence[Any]], list[Any]],
    scans: Sequence[Scan],
    cutoffs: Cutoffs,
    most: int,
    locked: Container[int] = (),
) -> _Found:
    """Examine up to `most` tasks of the scans, and return which to remove and which to flag as spared."""
    found = _Found([], [], {}, [])
    for number, scan in enumerate(scans):
        values = scan.state, scan.before, max(scan.since, scan.after[0]), *scan.after, most
        tasks = rows(_BY_STATE, values) if scan.name is None else rows(_BY_NAME, (scan.name, *values))
        until = scan.complete_until
        for row, ended_at, name, is_spared, is_kept in tasks:
            if row in locked:
                until = min(until, ended_at)
            elif not is_kept and (not scan.spares or cutoffs.removes(scan.state, name, ended_at)):
                found.ended.append(row)
            elif scan.spares and not is_spared:
                found.to_spare.append(row)
        most -= len(tasks)
        if scan.spares and (reached := min(scan.before if most else tasks[-1][1], until)) > scan.since:
            found.looked_until[scan.state] = reached
        if not most:
            unfinished = scan._replace(after=(tasks[-1][1], tasks[-1][0]), complete_until=until)
            return found._replace(rest=[unfinished, *scans[number + 1 :]])
    return found


def _events_unneeded_before(connection: Connection, cutoff: str) -> str:
    """Return the time before which events can be removed: `cutoff`, or the oldest live task's spawn if earlier.

    This reads without the write lock. A task that is requeued meanwhile is treated like one that is requeued
    afterwards.
    """
    row = connection.execute(OLDEST_LIVE).fetchone()
    return cutoff if row[0] is None else min(cutoff, row[0])


def _remove_events(tx: Transaction, most: int, *, before: str) -> int:
    """Remove up to `most` events from before `before` that no wait refers to, and return how many."""
    return tx.changes((f"DELETE FROM events WHERE event_name IN ({_UNNEEDED_EVENTS})"), (before, most))  # noqa: S608 - a constant


def _stored_time(connection: Connection, key: str) -> str:
    """Return the time that `dura_meta` has under a key, or "" if there is none."""
    with any_text(connection):
        stored = meta_table.get(connection, key)
    return stored.strip('"') if isinstance(stored, str) else ""


# --- for pools that clean up by themselves ----------------------------------------------------------------------------


def finds_tasks(connection: Connection, scans: Sequence[Scan], cutoffs: Cutoffs) -> tuple[bool, list[Scan]]:
    """Check, without writing, whether `remove_tasks` is worth calling for the next tasks of the scans.

    It is worth calling if it would remove a task, or if so many tasks are kept that later scans should start
    after them.

    Returns:
        That answer, and what is left of the scans.
    """
    found = _examine(partial(fetch, connection), scans, cutoffs, _TASKS_PER_SCAN)
    many_stay = any(scan.spares and scan.state in found.looked_until for scan in found.rest[:1])
    return bool(found.ended) or many_stay or any(scan.begins_anew for scan in scans), found.rest


def finds_others(connection: Connection, cutoff: str, now: str) -> bool:
    """Whether cleanup has other work: old events, expired rate slots, or leftovers of removed tasks."""
    return bool(
        fetch(
            connection,
            "SELECT 1 FROM dura_chores WHERE kind IN (?, ?) LIMIT 1",
            (Chore.REMOVAL, Chore.FAMILY),
        )
        or fetch(connection, FREE_SLOTS, (now, 1))
        or fetch(connection, _UNNEEDED_EVENTS, (_events_unneeded_before(connection, cutoff), 1))
    )


def leased_until(connection: Connection) -> str:
    """Return when the cleanup lease expires, or "" if no pool has ever held it. Only its holder cleans up."""
    return _stored_time(connection, "cleanup.leased_until")


def lease(tx: Transaction, seen: str, seconds: float) -> str | None:
    """Set the cleanup lease to expire in `seconds`, and return the new expiry time.

    Return None instead if the stored expiry is no longer `seen`, because another pool has changed it.
    """
    tx.lock_name("dura_meta/cleanup")
    if leased_until(tx.connection) != seen:
        return None
    until = add_seconds(tx.now, seconds)
    meta_table.put(tx, "cleanup.leased_until", json.dumps(until))
    return until
