"""What the engine reads: one task, how many runs are ready, and the latest failures.

The monitor has queries of its own (`queries`), which stop after a time limit.
"""

import json
from collections.abc import Container, Sequence
from itertools import batched
from typing import Any, Final

from dura.base.reserved_names import CHILDREN_ENDED, ENDED
from dura.base.states import State
from dura.db.connection import Connection
from dura.db.damaged_values import fetch
from dura.db.statement import with_fragments
from dura.db.tables.moved_marker import STORED_MARK, Mark
from dura.db.tables.task_counters import counts
from dura.errors import UNREADABLE, StoreMoved, TaskCancelledError, TaskNotFound, raised_by_dura
from dura.records import FailureInfo, TaskInfo
from dura.records.step_outcomes import Ending, Stored, of_group_end, of_task
from dura.retry import UNREADABLE_STRATEGY_DELAY, delay_seconds
from dura.store.scheduling.concurrency_limits import IS_NEW_ARRIVAL, states_of_new_arrivals
from dura.values.stored_json import decode

_MAX_IDS_PER_STATEMENT: Final = 500
"""Maximum number of task ids in one statement."""

ENDING: Final = "SELECT ending FROM tasks WHERE task_id = ?"

_END: Final = "t.state, t.terminal_at, COALESCE(t.completed_payload, r.failure_reason, 'null')"
_LAST_RUN: Final = "LEFT JOIN runs r ON r.run_id = t.last_attempt_run"

TASK_END: Final = f"SELECT {_END} FROM tasks t {_LAST_RUN} WHERE t.task_id = ?"  # noqa: S608 - constants

UNACKNOWLEDGED: Final = "COALESCE(t.acknowledged_run, '') != t.last_attempt_run"
"""SQL for whether no operator has acknowledged the failure of the task `t`, assuming that it has failed."""

OLDEST_LIVE: Final = with_fragments("""
    WITH RECURSIVE names (name) AS (
        SELECT min(task_name) FROM main.tasks INDEXED BY tasks_live WHERE @in_tasks_live
        UNION ALL
        SELECT (SELECT min(task_name) FROM main.tasks INDEXED BY tasks_live
                WHERE @in_tasks_live AND task_name > names.name)
        FROM names WHERE names.name IS NOT NULL
    )
    SELECT min((SELECT min(enqueue_at) FROM main.tasks INDEXED BY tasks_live
                WHERE @in_tasks_live AND task_name = names.name))
    FROM names WHERE names.name IS NOT NULL
""")
"""Selects when the oldest unfinished task was spawned, or NULL. It skips along the index from name to name."""


def task_info(connection: Connection, task_id: str) -> TaskInfo:
    """A task's state, with its result or its last failure."""
    row = connection.execute(
        f"""
        SELECT t.state, t.attempts, t.completed_payload, r.failure_reason, {IS_NEW_ARRIVAL}
        FROM tasks t LEFT JOIN runs r ON r.run_id = t.last_attempt_run WHERE t.task_id = ?
        """,  # noqa: S608 - a constant
        (task_id,),
    ).fetchone()
    if row is None:
        raise TaskNotFound.of(task_id)
    state, attempts, result, reason, has_arrived = row
    if has_arrived:
        state = states_of_new_arrivals(connection, [task_id])[task_id]
    return TaskInfo(
        task_id=task_id,
        state=state,
        attempts=attempts,
        result=decode(result) if state == State.COMPLETED else None,
        failure_reason=decode(reason) if state == State.FAILED else None,
    )


def task_state(connection: Connection, task_id: str) -> str:
    """The state that `task_info` returns, without reading a result that may be large."""
    row = connection.execute(
        f"""
        SELECT t.state, {IS_NEW_ARRIVAL}
        FROM tasks t LEFT JOIN runs r ON r.run_id = t.last_attempt_run WHERE t.task_id = ?
        """,  # noqa: S608 - a constant
        (task_id,),
    ).fetchone()
    if row is None:
        raise TaskNotFound.of(task_id)
    state, has_arrived = row
    return str(states_of_new_arrivals(connection, [task_id])[task_id] if has_arrived else state)


_MAX_RESULT_CHARS: Final = 20_000

_ENDS: Final = f"""
    SELECT task_id, state IN ('pending', 'running', 'sleeping'),
           CASE WHEN state = 'completed' AND length(completed_payload) <= {_MAX_RESULT_CHARS} THEN @result_bytes END,
           ({STORED_MARK} AND json_extract(value, '$.stage') = 'moved')
    FROM tasks WHERE task_id IN
"""  # noqa: S608 - constants
"""Selects no text but the ids, so that one damaged task does not fail the query for all others."""


def task_end(connection: Connection, task_id: str) -> tuple[Stored | None, str]:
    """Return a task's outcome and the time at which it ended, or None and "" if it has not ended."""
    row = connection.execute(TASK_END, (task_id,)).fetchone()
    if row is None:
        raise TaskNotFound.of(task_id)
    state, terminal_at, value = row
    return (None, "") if terminal_at is None else (of_task(state, value), terminal_at)


def task_ends(connection: Connection, task_ids: Sequence[str]) -> dict[str, tuple[Stored | None, str]]:
    """Return what `task_end` does for each of these tasks that exists, by its id."""
    rows = connection.execute(
        f"SELECT t.task_id, {_END} FROM json_each(?) one CROSS JOIN tasks t ON t.task_id = one.value {_LAST_RUN}",  # noqa: S608
        (json.dumps(task_ids),),
    )
    return {
        task_id: (None, "") if terminal_at is None else (of_task(state, value), terminal_at)
        for task_id, state, terminal_at, value in rows.fetchall()
    }


def ended(connection: Connection, task_ids: Sequence[str], path: str) -> dict[str, bytes | StoreMoved | None]:
    """Return the tasks that are no longer worth waiting for, as a dict by task id.

    A completed task maps to its result as encoded JSON, unless that is large. Any other task that has ended or does not
    exist maps to None. If the store has moved, each unfinished task maps to a `StoreMoved` error.
    """
    found: dict[str, bytes | StoreMoved | None] = dict.fromkeys(task_ids)
    # No task has an id with a NUL, and on PostgreSQL it would fail the query for all others.
    task_ids = [each for each in task_ids if "\0" not in each]
    for some in batched(task_ids, _MAX_IDS_PER_STATEMENT, strict=False):
        rows = connection.execute(with_fragments(f"{_ENDS} ({', '.join('?' * len(some))})"), some)
        for task_id, is_live, result, mark in rows.fetchall():
            if not is_live:
                found[task_id] = result and bytes(result)
            elif mark is None:
                del found[task_id]
            else:
                found[task_id] = Mark.parse(mark).refusal(path)
    return found


def has_ended_in(connection: Connection, run_id: str, token: int | None) -> bool:
    """Whether the run's task ended under this claim, rather than being failed while no worker held it."""
    found = connection.execute(
        """
        SELECT t.terminal_at FROM runs r JOIN tasks t ON t.task_id = r.task_id
        WHERE r.run_id = ? AND r.claim_token = ? AND t.last_attempt_run = r.run_id
          AND (r.claimed_by IS NOT NULL OR r.state != 'failed')
        """,
        (run_id, token),
    ).fetchone()
    return found is not None and found[0] is not None


def events_of_end(connection: Connection, task_id: str) -> list[str]:
    """Return the events that other tasks wait for if they need this task's result, alone or in its group."""
    sql = "SELECT parent_id, parent_step FROM tasks WHERE task_id = ?"
    groups = [
        f"{CHILDREN_ENDED}{parent}/{step}"
        for parent, step in connection.execute(sql, (task_id,)).fetchall()
        if parent
    ]
    return [f"{ENDED}{task_id}", *groups]


def has_live_children(connection: Connection, parent_id: str, step: str) -> bool:
    """Whether any task that the parent's `step` spawned is still unfinished."""
    return bool(
        connection.execute(
            """
            SELECT EXISTS (SELECT 1 FROM tasks INDEXED BY tasks_children
                           WHERE parent_id = ? AND terminal_at IS NULL AND parent_step = ?)
            """,
            (parent_id, step),
        ).fetchone()[0]
    )


def group_members(
    connection: Connection, parent_id: str, step: str, seen: Container[str] = ()
) -> dict[str, str]:
    """Return the states of the tasks that a step has spawned, by id, in the order in which they were spawned.

    A task that a requeue has replaced is listed as its replacement, unless the parent has `seen` its failure.
    """
    rows = connection.execute(
        with_fragments(
            "SELECT task_id, state, replaced_by FROM tasks INDEXED BY tasks_children WHERE parent_id = ? AND "
            "parent_step = ? ORDER BY @sorted_rowid"
        ),
        (parent_id, step),
    ).fetchall()
    states = {task_id: state for task_id, state, _ in rows}
    replaced = {task_id: new for task_id, _, new in rows if new in states}
    replacements, members = set(replaced.values()), {}
    for first in states:
        if first not in replacements:
            task_id = first
            while task_id in replaced and task_id not in seen:
                task_id = replaced.pop(task_id)
            members[task_id] = states[task_id]
    return members


def is_undone(ending: str | None) -> bool:
    """Whether the task with this `ending` (JSON) has finished undoing its steps."""
    found = None if ending is None else Ending.if_readable(ending)
    return found is not None and found.is_undone


def readable(text: str | None, otherwise: object = None) -> Any:
    """Decode stored JSON, or return `otherwise` if it is damaged, so that its task can still be requeued."""
    try:
        return decode(text)
    except raised_by_dura(*UNREADABLE):
        return otherwise


def failed_children(connection: Connection, parent_id: str, step: str) -> Stored:
    """Return the outcome for a parent that waits for a group: the ids of the members that did not complete."""
    members = group_members(connection, parent_id, step)
    return of_group_end([task_id for task_id, state in members.items() if state != State.COMPLETED])


def refuse_ending(connection: Connection, task_id: str) -> None:
    """Raise TaskCancelledError if the task will end once its steps are undone."""
    row = connection.execute(ENDING, (task_id,)).fetchone()
    if row is not None and row[0] is not None:
        raise TaskCancelledError(f"task {task_id} is being cancelled")


def is_cancelled(connection: Connection, task_id: str) -> bool:
    """Whether a running task was cancelled, or is to end once its undo steps have run."""
    row = connection.execute("SELECT state, ending FROM tasks WHERE task_id = ?", (task_id,)).fetchone()
    return row is not None and (row[0] == State.CANCELLED or row[1] is not None)


def busy_tasks(connection: Connection, now: str) -> list[tuple[str, str]]:
    """The ids and states of all tasks that are running or due. Only for the small stores of tests."""
    rows = connection.execute(
        """
        SELECT task_id, state FROM runs WHERE state = 'running'
        UNION ALL SELECT task_id, state FROM runs WHERE state = 'pending' AND available_at <= :now
        UNION ALL SELECT task_id, state FROM runs WHERE state = 'sleeping' AND available_at <= :now
        """,
        {"now": now},
    ).fetchall()
    return [(task_id, state) for task_id, state in rows]


def restarts(connection: Connection, task_id: str) -> int:
    """How often a task has restarted itself."""
    row = connection.execute("SELECT restarts FROM tasks WHERE task_id = ?", (task_id,)).fetchone()
    return 0 if row is None else int(row[0])


def has_key(connection: Connection, key: str, receiver: str) -> bool:
    """Whether any task, or a message to the task `receiver`, has this idempotency key."""
    sql = (
        "SELECT 1 FROM tasks WHERE idempotency_key = ? "
        "UNION ALL SELECT 1 FROM dura_messages WHERE task_id = ? AND key = ?"
    )
    return bool(connection.execute(sql, (key, receiver, key)).fetchall())


def own_retry_delay(connection: Connection, task_id: str, failures: int) -> float | None:
    """Seconds until the next attempt, if the task was spawned with a retry strategy."""
    sql = with_fragments("SELECT @strategy_bytes FROM tasks WHERE task_id = ?")
    row = connection.execute(sql, (task_id,)).fetchone()
    if row is None or row[0] is None:
        return None
    try:
        return delay_seconds(decode(row[0]), failures)
    except raised_by_dura(*UNREADABLE):
        return UNREADABLE_STRATEGY_DELAY


SLOTS_IN_USE: Final = (
    "SELECT count(*) FROM runs INDEXED BY runs_running WHERE state = 'running' AND queue = ?"
)
"""Counts the running runs of a queue. `postgres/hot_path.sql` repeats it."""


def is_restricted(connection: Connection, queue: str) -> bool:
    """Whether a queue is paused or has a limit."""
    return bool(connection.execute("SELECT 1 FROM dura_queues WHERE queue = ?", (queue,)).fetchall())


FAILED_ATTEMPTS: Final = """(
    SELECT COUNT(*) FROM runs f WHERE f.task_id = t.task_id AND f.uses_attempt = 1 AND f.attempt > COALESCE((
        SELECT e.attempt FROM runs e WHERE e.task_id = t.task_id
        AND (+e.state IN ('cancelled', 'completed') OR e.is_final = 1) ORDER BY e.attempt DESC LIMIT 1), 0))
"""
"""SQL for the `failed_attempts` of the task `t`."""


def failed_attempts(connection: Connection, task_id: str) -> int:
    """Count a task's runs that failed outside of its steps, since the task last ended or restarted.

    Runs that were told to retry after a given time (`retry_after`) do not count.
    """
    sql = f"SELECT {FAILED_ATTEMPTS} FROM (SELECT CAST(? AS TEXT) AS task_id) t"  # noqa: S608 - a constant
    return int(connection.execute(sql, (task_id,)).fetchone()[0])


def follows_unknown_outcome(connection: Connection, task_id: str) -> bool:
    """Whether an operator has requeued a task after its undo steps had waited in vain for a call that timed out."""
    row = connection.execute(
        "SELECT r.failure_reason FROM tasks t JOIN runs r ON r.task_id = t.task_id AND r.attempt = t.attempts - 1 "
        "WHERE t.task_id = ?",
        (task_id,),
    ).fetchone()
    reason = None if row is None else readable(row[0])
    return isinstance(reason, dict) and "descendant" in reason


def ready_runs(connection: Connection, now: str) -> int:
    """Count the runs that can be claimed now: pending runs, and sleeping runs that are due."""
    pending = sum(count for _, _, state, count in counts(connection) if state == State.PENDING)
    due = connection.execute(
        "SELECT COUNT(*) FROM runs INDEXED BY runs_sleeping WHERE state = 'sleeping' AND available_at <= ?",
        (now,),
    ).fetchone()[0]
    return pending + due  # type: ignore[no-any-return]


def recent_failures(connection: Connection, limit: int) -> list[FailureInfo]:
    """Return the latest failed attempts, newest first. An unreadable reason is returned as its raw text."""
    rows = fetch(
        connection,
        """
        SELECT r.run_id, r.task_id, t.task_name, r.attempt, r.failed_at, r.failure_reason
        FROM runs r INDEXED BY runs_failed JOIN tasks t ON t.task_id = r.task_id
        WHERE r.state = 'failed' AND r.failed_at IS NOT NULL ORDER BY r.failed_at DESC, r.rowid DESC LIMIT ?
        """,
        (limit,),
    )
    return [
        FailureInfo(
            run_id=run_id,
            task_id=task_id,
            task_name=name,
            attempt=attempt,
            failed_at=failed_at,
            failure_reason=readable(reason, otherwise=reason),
            reason_text=reason,
        )
        for run_id, task_id, name, attempt, failed_at, reason in rows
    ]
