"""Finds the pending runs on which blocking waits depend, so that a claim can take them first.

A blocking wait occupies a thread (see `waits/blocking`). A child joins the end of its queue, so without this
preference every queued parent would start and take a thread before the first child ran.

The search begins at the blocking waits of all pools, since two pools may each wait for the other's tasks. It
follows an awaited task that sleeps to the tasks that this one waits for. It reads no queue, so its cost does not
depend on a backlog. An awaited run counts with the priority of its waiting run if that is higher, and never
passes a run of a still higher priority.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from dura.base.reserved import CHILDREN_ENDED, ENDED, LIMIT_EVENT, LIMIT_STEP, WaitKind, wait_target
from dura.db.connection import Connection
from dura.db.statement import Statement
from dura.db.transaction import Transaction
from dura.store import limits
from dura.store.claim import ANY_PRIORITY, ClaimRequest, best_priority, room_in
from dura.store.waking import SEVERAL_EVENTS

_MAX_RUNS: Final = 16
"""Maximum number of pending runs that a search returns. Several are needed, since other workers compete for them."""

_MAX_TASKS: Final = 64
"""Maximum number of sleeping tasks that are followed at each depth, and of children that are read for a group."""

_MAX_TASKS_AT_BOUND: Final = 2_048
"""The maximum number of sleeping tasks for a pool that holds tasks back, where a run that is missed may not start."""

_MAX_DEPTH: Final = 100

_BLOCKING_WAITS: Final = f"""
    SELECT w.task_id AS waiter, substr(w.event_name, {len(ENDED) + 1}) AS task_id,
           (SELECT priority FROM runs WHERE run_id = w.run_id) AS priority
    FROM waits w INDEXED BY waits_blocking WHERE w.blocking_claim IS NOT NULL
    AND w.blocking_claim = (SELECT claim_token FROM runs WHERE run_id = w.run_id AND +state = 'running')
"""  # noqa: S608 - a constant
"""Selects the waits of live claims. With a join, PostgreSQL's plan for small tables would read all runs."""

_GIVEN_TASKS: Final = """
    SELECT '' AS waiter, value AS task_id, CAST(:priority AS INTEGER) AS priority FROM json_each(:tasks)
"""

_CAN_BE_CLAIMED: Final = """
    +t.state = 'pending' AND r.priority <= :max_priority
    AND t.task_name IN (SELECT value FROM json_each(:names))
    AND (:all_queues = 1 OR r.queue IN (SELECT value FROM json_each(:queues)))
    AND r.queue NOT IN (SELECT value FROM json_each(:closed))
"""

_IS_ITS_TURN: Final = f"""
    AND (t.task_name NOT IN (SELECT value FROM json_each(:held_back)) OR source.waiter NOT IN (
        SELECT other.waiter FROM ({_BLOCKING_WAITS}) other
        WHERE (SELECT state FROM tasks WHERE task_id = other.task_id) = 'running'))
"""  # noqa: S608 - a constant
"""A task that waits for many held-back tasks at once gets them one at a time, or each would take a thread."""

_WAITS_FOR_TASKS: Final = f"""
    r.wake_event IN {SEVERAL_EVENTS} OR r.wake_event LIKE '{ENDED}%' OR r.wake_event LIKE '{CHILDREN_ENDED}%'
    OR r.wake_event LIKE '{LIMIT_EVENT}%'
"""


def _select(source: str, condition: str) -> Statement:
    """Return a query of `_Task`s that looks up each task of `source` by its id, whatever a planner believes."""
    columns = "t.task_id, r.run_id, r.queue, max(r.priority, source.priority)"
    return Statement(
        sqlite=f"""
            SELECT {columns} FROM ({source}) source CROSS JOIN tasks t ON t.task_id = source.task_id
            CROSS JOIN runs r ON r.run_id = t.last_attempt_run WHERE {condition} LIMIT :most
        """,  # noqa: S608 - constants
        postgres=f"""
            SELECT {columns} FROM ({source}) source,
            LATERAL (SELECT * FROM tasks WHERE task_id = source.task_id OFFSET 0) t,
            LATERAL (SELECT * FROM runs WHERE run_id = t.last_attempt_run OFFSET 0) r WHERE {condition} LIMIT :most
        """,  # noqa: S608 - constants
    )


_PENDING_OF_WAITS: Final = _select(_BLOCKING_WAITS, _CAN_BE_CLAIMED + _IS_ITS_TURN)
_SLEEPING_OF_WAITS: Final = _select(_BLOCKING_WAITS, _WAITS_FOR_TASKS)
_PENDING_OF_TASKS: Final = _select(_GIVEN_TASKS, _CAN_BE_CLAIMED)
_SLEEPING_OF_TASKS: Final = _select(_GIVEN_TASKS, _WAITS_FOR_TASKS)

_WAITS_OF_TASKS: Final = f"""
    SELECT w.task_id, w.event_name, {limits.MAY_MOVE_TO_FRONT}
    FROM json_each(?) one CROSS JOIN waits w ON w.task_id = one.value WHERE w.unreached IS NULL LIMIT ?
"""  # noqa: S608 - a constant

_RESUMING_IN_LINE: Final = f"""
    SELECT DISTINCT (SELECT limit_key FROM tasks WHERE task_id = source.waiter) FROM ({_BLOCKING_WAITS}) source
    WHERE (SELECT 1 FROM waits WHERE task_id = source.waiter AND step_name = '{LIMIT_STEP}') = 1
"""  # noqa: S608 - constants
"""Selects the limit keys whose slots runs need back after their blocking waits."""

_PENDING_HOLDER: Final = """
    SELECT t.task_id, t.last_attempt_run, t.limit_only_running, t.queue FROM tasks t INDEXED BY tasks_with_place
    WHERE t.limit_key = :key AND t.has_place = 1 AND t.terminal_at IS NULL AND t.state || '' = 'pending'
    AND t.task_name IN (SELECT value FROM json_each(:held_back))
    AND t.task_name IN (SELECT value FROM json_each(:names))
    AND (:all_queues = 1 OR t.queue IN (SELECT value FROM json_each(:queues))) LIMIT 1
"""


class _Task(NamedTuple):
    task_id: str
    run_id: str
    queue: str
    priority: int


@dataclass(slots=True)
class _Found:
    pending: list[_Task] = field(default_factory=list)
    limit_keys: set[str] = field(default_factory=set)
    """The keys of the limits whose slots awaited tasks wait for."""
    behind_others: list[_Task] = field(default_factory=list)
    """Those of these tasks that may move to the front of their wait lists."""


class _Holder(NamedTuple):
    """A pending task that is held back, although it has a slot that a blocking wait depends on."""

    task_id: str
    run_id: str
    only_running: bool
    queue: str


@dataclass(frozen=True, slots=True)
class AwaitedRuns:
    """The `Preference` of a pool in which tasks are waiting."""

    names: frozenset[str]
    """The names of the tasks that the worker can run now."""
    held_back: frozenset[str]
    """The names of the tasks that the pool claims only if they are awaited."""

    def has_work(self, connection: Connection, request: ClaimRequest) -> bool:
        """Whether `runs` may find a run. This only reads."""
        found = self._search(connection, request)
        return bool(found.pending or self._holders(connection, request, found))

    def runs(self, tx: Transaction, request: ClaimRequest) -> tuple[str, ...]:
        """Return the ids of some awaited pending runs, best first, and help awaited tasks to the slots of limits."""
        found = self._search(tx.connection, request)
        for task in found.behind_others:
            if not tx.lock_free_runs([task.run_id]):
                limits.move_to_front(tx, task.task_id)
        if not found.pending and (holders := self._holders(tx.connection, request, found)):
            # Any other limit keeps its slot with the holder until that task has ended, so it has to run.
            if needed := tuple(each.run_id for each in holders if not each.only_running):
                return needed
            for holder in holders:
                if not tx.lock_free_runs([holder.run_id]):
                    tx.unless_locked(partial(limits.give_way, tx, holder.task_id))
            found = self._search(tx.connection, request)
        if not found.pending:
            return ()
        least = best_priority(tx.connection, request)
        ranked = sorted(found.pending, key=lambda task: -task.priority)
        return tuple(task.run_id for task in ranked if task.priority >= least)

    def among(
        self, connection: Connection, request: ClaimRequest, task_ids: Collection[str]
    ) -> tuple[str, ...]:
        """Return the ids of some pending runs of exactly these tasks."""
        values = self._values(request) | {"tasks": json.dumps(list(task_ids)), "priority": 0}
        return tuple(task.run_id for task in _claimable(connection, _PENDING_OF_TASKS, values))

    def _search(self, connection: Connection, request: ClaimRequest) -> _Found:
        """Follow the blocking waits, one depth after the other, until there are runs to claim."""
        found, seen = _Found(), set[str]()
        values, most = self._values(request), _MAX_TASKS_AT_BOUND if self.held_back else _MAX_TASKS
        of_pending, of_sleeping = _PENDING_OF_WAITS, _SLEEPING_OF_WAITS
        for _ in range(_MAX_DEPTH):
            found.pending = _claimable(connection, of_pending, values)
            if found.pending:
                break
            rows = connection.execute(of_sleeping, values | {"most": most}).fetchall()
            sleeping = [task for task in map(_Task._make, rows) if task.task_id not in seen]
            seen.update(task.task_id for task in sleeping)
            if not (sleeping and (task_ids := list(_awaited_by(connection, sleeping, found)))):
                break
            values |= {"tasks": json.dumps(task_ids), "priority": max(task.priority for task in sleeping)}
            of_pending, of_sleeping = _PENDING_OF_TASKS, _SLEEPING_OF_TASKS
        return found

    def _holders(self, connection: Connection, request: ClaimRequest, found: _Found) -> list[_Holder]:
        if not self.held_back:
            return []
        keys = found.limit_keys | {key for (key,) in connection.execute(_RESUMING_IN_LINE).fetchall()}
        holders = [
            _Holder._make(row)
            for key in sorted(keys)
            for row in connection.execute(_PENDING_HOLDER, self._values(request) | {"key": key}).fetchall()
        ]
        return [each for each in holders if room_in(connection, each.queue)]

    def _values(self, request: ClaimRequest) -> dict[str, object]:
        return {
            "max_priority": ANY_PRIORITY if request.max_priority is None else request.max_priority,
            "names": json.dumps(sorted(self.names)),
            "held_back": json.dumps(sorted(self.held_back)),
            "all_queues": int(request.queues is None),
            "queues": json.dumps(request.queues or ()),
        }


def _claimable(connection: Connection, sql: str, values: dict[str, object]) -> list[_Task]:
    """Run a query of pending tasks, and repeat it without the queues that turn out to be paused or full."""
    closed: set[str] = set()
    while True:
        rows = connection.execute(sql, values | {"closed": json.dumps(sorted(closed)), "most": _MAX_RUNS})
        tasks = list(map(_Task._make, rows.fetchall()))
        newly_closed = {queue for queue in {task.queue for task in tasks} if not room_in(connection, queue)}
        if not newly_closed:
            return tasks
        closed |= newly_closed


def _awaited_by(connection: Connection, sleeping: Collection[_Task], found: _Found) -> Iterator[str]:
    """Yield the ids of some tasks that these sleeping tasks wait for, and note those that wait for a slot."""
    by_id = {task.task_id: task for task in sleeping}
    waits = connection.execute(_WAITS_OF_TASKS, (json.dumps(list(by_id)), 2 * _MAX_TASKS_AT_BOUND))
    for task_id, event, may_move in waits.fetchall():
        kind, subject = wait_target(event)
        if kind is WaitKind.TASK:
            yield subject
        elif kind is WaitKind.LIMIT:
            found.limit_keys.add(subject)
            if may_move:
                found.behind_others.append(by_id[task_id])
        elif kind is WaitKind.CHILDREN:
            children = connection.execute(
                "SELECT task_id FROM tasks INDEXED BY tasks_children "
                "WHERE parent_id = ? AND parent_step = ? AND terminal_at IS NULL LIMIT ?",
                (task_id, subject, _MAX_TASKS),
            )
            yield from (child_id for (child_id,) in children.fetchall())
