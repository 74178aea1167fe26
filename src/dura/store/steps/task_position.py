"""Reads how far a task's function has got, for dry runs.

A step's "first name" is the name that it had before any rename with `was=`.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from dura.base.reserved_names import RATE_STEP, UNDO_QUESTION
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import TERMINAL, OutcomeKind
from dura.db.connection import Connection
from dura.records.step_outcomes import FAILURES, CallKind, Ending, History, Stored
from dura.store.steps import step_attempts
from dura.store.steps.task_history import read_history
from dura.store.waits.wake_runs import IS_STEP_WAIT
from dura.values.stored_json import decode

_MAX_CHILDREN: Final = 1_000
"""Maximum number of completed children per task whose results are read."""

_MAX_EXAMINED_TASKS: Final = 2_000
"""Maximum number of unfinished tasks, and of completed tasks, that one query examines."""


class OpenWait(NamedTuple):
    """A row of `waits`."""

    event: str
    kind: str
    timeout_at: str | None
    question: str | None
    payload: str | None
    """JSON, if its event has come in time."""


class ChildResult(NamedTuple):
    """The result of a completed child task."""

    task_id: str
    name: str
    parent_step: str
    result: str
    """The child's result as JSON."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Position:
    """A snapshot of everything that a task's replay depends on. Params, metadata and reasons are JSON."""

    task_id: str
    run_id: str
    name: str
    params: str
    defaults: str
    state: str
    attempt: int
    queue: str
    meta: str
    ending: str
    failure_reason: str | None
    """Why the latest attempt failed or, if it has not, why the attempt before it did. None if neither failed."""
    had_context: bool
    by_name: bool
    started_at: str | None
    history: History
    waits: dict[str, OpenWait]
    """The open waits that the task's last run reached, by step name."""
    retrying: Sequence[str]
    """The original names of the steps that have been tried and have no outcome yet."""
    tried: frozenset[str]
    """The original names of all steps that have failed or backed off, including before a requeue."""
    executing: frozenset[str]
    """The original names of the steps that the latest worker recorded as in progress. Quick steps are missing."""
    unread: Sequence[tuple[str, Stored]]
    """The topics and outcomes of the unread messages, in their order."""
    children: Sequence[ChildResult]

    def is_step(self, name: str) -> bool:
        """Whether a stored outcome is the result or the failure of a step's function, and not of a wait or a spawn."""
        outcome = self.history.outcomes.get(name)
        return outcome is not None and name in self.history.steps and outcome.kind in (None, *FAILURES)

    def last_failure(self) -> dict[str, Any]:
        """Return why the task is running its undo steps, or else why its last attempt failed; empty if neither."""
        reason = Ending.read(self.ending).reason if self.ending else decode(self.failure_reason)
        return reason if isinstance(reason, dict) else {}


def failed_by_upgrade(connection: Connection) -> list[tuple[str, str]]:
    """Return the id and name of each task that a migration has failed in the upgraded copy of an older store."""
    return connection.execute(
        """
        SELECT t.task_id, t.task_name FROM runs r CROSS JOIN tasks t ON t.task_id = r.task_id
        WHERE r.state = 'failed' AND json_valid(r.failure_reason) AND json_extract(r.failure_reason, '$.by_upgrade')
        """
    ).fetchall()


def read_position(connection: Connection, task_id: str) -> Position | None:
    """Read a task in the caller's read transaction. Returns None if it does not exist."""
    row = connection.execute(
        """
        SELECT r.run_id, t.task_name, t.params, t.state, r.attempt, r.queue, t.meta, t.ending,
               (SELECT f.failure_reason FROM runs f
                   WHERE f.task_id = t.task_id AND f.attempt >= r.attempt - 1 AND f.failed_at IS NOT NULL
                ORDER BY f.attempt DESC LIMIT 1), t.undoes,
               t.attempts > 1, (SELECT 1 FROM dura_messages WHERE task_id = t.task_id AND read_at IS NULL LIMIT 1),
               t.first_started_at, COALESCE(t.defaults, ''), t.by_name
        FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run WHERE t.task_id = ?
        """,
        (task_id,),
    ).fetchone()
    if row is None:
        return None
    *facts, started_at, defaults, by_name = row
    run_id, name, params, state, attempt, queue, meta, ending, reason, undoes, has_failed, has_unread = facts
    history = read_history(connection, task_id, run_id)
    has_children = any(
        each.kind in (OutcomeKind.SPAWN, OutcomeKind.GROUP) for each in history.outcomes.values()
    )
    # A dry run reads many tasks, so it skips the queries that are known to find nothing.
    tried = step_attempts.tried_steps(connection, task_id) if history.attempts or has_failed else {}
    slow = step_attempts.slow_steps(connection, run_id) if history.in_progress else ()
    return Position(
        task_id=task_id,
        run_id=run_id,
        name=name,
        params=params,
        defaults=defaults,
        state=state,
        attempt=attempt,
        queue=queue,
        meta=meta or "",
        ending=ending or "",
        failure_reason=reason,
        had_context=bool(undoes),
        by_name=bool(by_name),
        started_at=started_at,
        history=history,
        waits=_waits(connection, task_id) if history.waits else {},
        retrying=[step for step, is_open in tried.items() if is_open],
        tried=frozenset({*history.attempts, *tried}),
        executing=frozenset(
            each.first_name for each in slow if each.is_current and each.name not in history.outcomes
        ),
        unread=_unread(connection, task_id) if has_unread else (),
        children=_children(connection, task_id) if has_children else (),
    )


def emitted_payload(connection: Connection, event: str) -> Stored | None:
    """Return the payload of an event, or None if it was not emitted."""
    row = connection.execute("SELECT payload, classes FROM events WHERE event_name = ?", (event,)).fetchone()
    return None if row is None else Stored(row[0] or "null", classes=row[1])


def follows(connection: Connection, task_name: str, one: str, other: str) -> bool:
    """Return whether any run of a task with this name has reached the call `one` and then the call `other`.

    If so, `other` is not just `one` under a new name. Only suspended and completed tasks count, because only
    they record which finished steps their function has not reached.
    """
    for tasks in (
        "terminal_at IS NULL AND task_name = :name ORDER BY enqueue_at",
        "terminal_at IS NOT NULL AND state = 'completed' ORDER BY terminal_at DESC",
    ):
        found = connection.execute(
            f"""
            SELECT 1 FROM (SELECT task_id, task_name, last_attempt_run FROM tasks
                WHERE {tasks} LIMIT {_MAX_EXAMINED_TASKS}) t
            JOIN runs r ON r.run_id = t.last_attempt_run
            JOIN checkpoints c ON c.task_id = t.task_id AND c.checkpoint_name = :one
            WHERE t.task_name = :name AND r.unreached IS NULL
                AND (r.state = 'completed' OR r.wake_event IS NOT NULL) AND (
                EXISTS (SELECT 1 FROM checkpoints o
                    WHERE o.task_id = t.task_id AND o.checkpoint_name = :other AND o.rowid > c.rowid)
                OR EXISTS (SELECT 1 FROM waits w WHERE w.task_id = t.task_id AND w.step_name = :other
                    AND w.unreached IS NULL))
            LIMIT 1
            """,  # noqa: S608 - constants
            {"name": task_name, "one": one, "other": other},
        ).fetchone()
        if found:
            return True
    return False


def _waits(connection: Connection, task_id: str) -> dict[str, OpenWait]:
    """Return the waits that the last run has reached, apart from those that the function did not call."""
    rows = connection.execute(
        f"""
        SELECT step_name, event_name, kind, timeout_at, question,
               (SELECT COALESCE(e.payload, 'null') FROM events e
                WHERE e.event_name = waits.event_name AND e.emitted_at <= COALESCE(waits.timeout_at, e.emitted_at))
        FROM waits WHERE task_id = ? AND {IS_STEP_WAIT} AND step_name NOT IN (?, ?) AND unreached IS NULL
        ORDER BY step_name
        """,  # noqa: S608 - a constant
        (task_id, RATE_STEP, UNDO_QUESTION),
    )
    return {step: OpenWait(*wait) for step, *wait in rows.fetchall()}


def _unread(connection: Connection, task_id: str) -> list[tuple[str, Stored]]:
    rows = connection.execute(
        "SELECT topic, value, classes FROM dura_messages WHERE task_id = ? AND read_at IS NULL ORDER BY number",
        (task_id,),
    )
    return [
        (topic, Stored(value, kind=OutcomeKind.MESSAGE, classes=classes))
        for topic, value, classes in rows.fetchall()
    ]


def _children(connection: Connection, task_id: str) -> list[ChildResult]:
    rows = connection.execute(
        "SELECT task_id, task_name, parent_step, completed_payload FROM tasks WHERE parent_id = ? AND "
        "+state = 'completed' LIMIT +?",
        (task_id, _MAX_CHILDREN),
    )
    return [ChildResult(*row) for row in rows.fetchall()]


class FirstPatch(NamedTuple):
    """An answer of `ctx.patched` that a task stored before any outcome, apart from other writes between steps."""

    at: str
    task_id: str
    step: str


def first_patches(connection: Connection, task_name: str) -> list[FirstPatch]:
    """Return the patches that recent tasks of this name stored before any outcome or failed call, latest first."""
    found: list[FirstPatch] = []
    # The outer LIMIT keeps the planner from looking for the first outcome again for each write.
    for tasks in (
        "terminal_at IS NULL AND task_name = :name AND first_started_at IS NOT NULL ORDER BY enqueue_at",
        *(f"terminal_at IS NOT NULL AND state = '{state}' ORDER BY terminal_at" for state in TERMINAL),
    ):
        rows = connection.execute(
            f"""
            SELECT c.updated_at, c.task_id, c.checkpoint_name FROM (
                SELECT task_id, (SELECT min(o.rowid) FROM checkpoints o
                    WHERE o.task_id = r.task_id AND COALESCE(o.kind, '') != :write) AS first_outcome,
                       (SELECT min(f.ended_at) FROM dura_failed_calls f WHERE f.task_id = r.task_id) AS failed_at
                FROM (SELECT task_id, task_name FROM tasks WHERE {tasks} DESC LIMIT {_MAX_EXAMINED_TASKS}) r
                WHERE task_name = :name
                    AND EXISTS (SELECT 1 FROM checkpoints w WHERE w.task_id = r.task_id
                        AND w.kind = :write AND w.call = :patch)
                LIMIT {_MAX_EXAMINED_TASKS}
            ) t JOIN checkpoints c ON c.task_id = t.task_id AND c.kind = :write AND c.call = :patch
            WHERE c.rowid <= COALESCE(t.first_outcome, c.rowid) AND c.updated_at <= COALESCE(t.failed_at, c.updated_at)
            """,  # noqa: S608 - constants
            {"name": task_name, "write": OutcomeKind.WRITE.value, "patch": CallKind.PATCH.value},
        )
        found += map(FirstPatch._make, rows.fetchall())
    return sorted(found, reverse=True)
