"""Tasks by id: as lines of a list, with all details, and as an operator needs them before an action on several."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime, timedelta
from statistics import median_high
from typing import Final

from dura.clock import to_text
from dura.jsontext import failure
from dura.records import (
    AttemptRow,
    CheckpointRow,
    Descendant,
    Family,
    Removable,
    StepCount,
    StepRetry,
    TaskDetail,
    TaskRow,
    UndoStatus,
    Waiter,
)
from dura.records.steps import NOT_STEPS
from dura.states import TERMINAL, OutcomeKind, State
from dura.store.core.connection import Row
from dura.store.core.statement import with_fragments
from dura.store.lifecycle.lookup import OLDEST_LIVE
from dura.store.lifecycle.transitions import LONGEST_LOG
from dura.store.lifecycle.waking import IS_STEP_WAIT
from dura.store.queries import families
from dura.store.queries.conditions import IS_STEP, LATEST_FAILURE, PARKED, STEPS_DONE
from dura.store.queries.presence import presences
from dura.store.queries.questions import question_in
from dura.store.queries.queues import restrictions
from dura.store.queries.read_transaction import (
    ReadTransaction,
    declared_steps,
    json_of,
    moment_of,
    progress_of,
    record,
    shortened,
)
from dura.store.queries.recent import ended_tasks
from dura.store.queries.runs import awaited_event, loss_of
from dura.store.queries.steps import RESUMES_AT, abandoned_steps, next_retries, retries_of
from dura.store.upkeep.retention import IS_KEPT, IS_KEPT_IN_VERSION_7

_LONGEST_ID: Final = 1_000
_LONGEST_ERROR: Final = 200
"""Maximum length of an error in a list, in characters."""

_DETAIL_VALUE_LIMIT: Final = 256 * 1024
"""Maximum length of a stored value in the details of a task, in characters."""

_MOST_ATTEMPTS: Final = 200
_MOST_STEPS: Final = 500
"""Maximum number of attempts and of finished steps in the details of a task; the latest are kept."""

_MOST_LOGS: Final = 5
"""Attempts whose logs are in the details of a task."""

_EXACT_BELOW: Final = 1.0
"""Seconds: for a shorter step it does not matter whether its attempt was interrupted."""

# --- lines of a list --------------------------------------------------------------------------------------------------

_ROWS: Final = f"""
    SELECT t.rowid AS seq, t.task_id, COALESCE(t.last_attempt_run, '') AS run_id, t.task_name AS name, t.queue, t.state,
           t.attempts, t.max_attempts, COALESCE(r.priority, 0) AS priority, t.enqueue_at AS enqueued_at,
           t.first_started_at AS started_at, t.terminal_at AS ended_at, COALESCE(r.claim_token, 0) AS claim_token,
           t.idempotency_key, t.steps, r.state AS run_state, r.available_at, r.claim_expires_at, r.sleep_cause, r.wake_event,
           CASE WHEN json_valid(t.steps) THEN (
               SELECT COUNT(*) FROM json_each(t.steps) s
               CROSS JOIN checkpoints c ON c.task_id = t.task_id AND c.checkpoint_name = s.value WHERE {IS_STEP})
           ELSE {STEPS_DONE} END AS steps_done,
           t.parent_id, t.ending, t.undoes, r.progress, {RESUMES_AT}, CAST({LATEST_FAILURE} AS TEXT) AS reason
    FROM json_each(?) pick CROSS JOIN tasks t ON t.rowid = CAST(pick.value AS INTEGER)
    LEFT JOIN runs r ON r.run_id = t.last_attempt_run
"""  # noqa: S608 - constants


class StepTotals:
    """How many steps tasks of a name take, as the latest completed ones did. Kept between snapshots for 30 seconds."""

    _KEPT: Final = timedelta(seconds=30)
    _SAMPLE: Final = 2_000
    """Latest completed tasks that are read, of any name."""
    _COUNTED: Final = 5
    """Completed tasks of one name whose steps are counted."""

    def __init__(self) -> None:
        self._totals: dict[str, int | None] = {}
        self._read_at: datetime | None = None

    def of(self, tx: ReadTransaction, names: set[str]) -> dict[str, int | None]:
        """Return the number of steps by name; None if no task of that name was completed lately."""
        if self._read_at is None or not timedelta() <= tx.moment - self._read_at < self._KEPT:
            self._totals.clear()
            self._read_at = tx.moment
        if missing := names - self._totals.keys():
            latest: dict[str, list[tuple[str]]] = {name: [] for name in missing}
            for row in ended_tasks(tx, "t.task_name, t.task_id", State.COMPLETED, limit=self._SAMPLE):
                found = latest.get(row["task_name"])
                if found is not None and len(found) < self._COUNTED:
                    found.append((row["task_id"],))
            tasks = [task for found in latest.values() for task in found]
            counts = iter(
                tx.counts(f"SELECT {STEPS_DONE} FROM tasks t WHERE t.task_id = ?", tasks)  # noqa: S608 - constants
            )
            for name, found in latest.items():
                self._totals[name] = median_high([next(counts) or 0 for _ in found] or [0]) or None
        return self._totals


def task_rows(tx: ReadTransaction, rowids: Sequence[int], totals: StepTotals) -> tuple[TaskRow, ...]:
    """Return the tasks with these rowids, in this order."""
    rows = {row["seq"]: row for row in tx.rows(_ROWS, (json.dumps(rowids),))}
    found = [rows[rowid] for rowid in rowids if rowid in rows]
    expected = totals.of(tx, {row["name"] for row in found if row["steps"] is None})
    retries = next_retries(tx, found)
    return tuple(_task_row(tx, row, expected, retries.get(row["task_id"])) for row in found)


def _task_row(
    tx: ReadTransaction, row: Row, expected: dict[str, int | None], retry: StepRetry | None
) -> TaskRow:
    steps = declared_steps(row["steps"])
    sleeps = row["state"] == row["run_state"] == State.SLEEPING
    runs = row["state"] == row["run_state"] == State.RUNNING
    return record(
        TaskRow,
        row,
        # In a file of dura 1.3.0, a task that ended can be alive again and still have the time of its end.
        ended_at=moment_of(row["ended_at"]) if row["state"] in TERMINAL else None,
        steps_done=row["steps_done"] - (not tx.records_steps and _ended_with_a_step(row)),
        due_at=moment_of(row["available_at"] if sleeps else row["claim_expires_at"] if runs else None),
        sleep_cause=row["sleep_cause"] if sleeps else None,
        wake_event=awaited_event(row) if sleeps else None,
        remaining=families.remaining(tx, row["task_id"], row["wake_event"]),
        steps_total=len(steps) if steps is not None else expected.get(row["name"]),
        steps_declared=steps is not None,
        error=_error_line(row["reason"]),
        ending=_ending(row),
        next_retry=retry,
        undo=_undo(row),
        progress=progress_of(row["progress"]) if runs else None,
    )


def _ended_with_a_step(row: Row) -> bool:
    """Return whether the task failed in a step, whose failure is stored as its outcome."""
    reason = json_of(row["reason"]) if row["state"] == State.FAILED and row["steps"] is None else None
    return isinstance(reason, dict) and bool(reason.get("final") and reason.get("step"))


def _ending(row: Row) -> str | None:
    ending = json_of(row["ending"]) if row["state"] not in TERMINAL else None
    return str(ending.get("state")) if isinstance(ending, dict) else None


def _undo(row: Row) -> UndoStatus | None:
    ending = json_of(row["ending"]) if row["state"] in (State.FAILED, State.CANCELLED) else None
    if not isinstance(ending, dict):
        return None
    reason = json_of(row["reason"]) if row["state"] == State.FAILED else None
    needs, unknown = (
        (reason.get("needs"), reason.get("unknown")) if isinstance(reason, dict) else (None, None)
    )
    return UndoStatus(
        done=bool(ending.get("undone")),
        needs=needs if isinstance(needs, str) else None,
        unknown=tuple(map(str, unknown)) if isinstance(unknown, list) else (),
    )


def _error_line(reason: str | None) -> str | None:
    """Return a stored failure reason as `type: message` on one line, shortened; or its text, if it has neither."""
    if reason is None:
        return None
    decoded = json_of(reason)
    text = failure(reason).headline or (decoded if isinstance(decoded, str) else reason)
    line = " ".join(text.split())
    return line if len(line) <= _LONGEST_ERROR else line[: _LONGEST_ERROR - 1] + "…"


def find_tasks(
    tx: ReadTransaction, part: str, limit: int, totals: StepTotals, *, by_key: bool = False
) -> tuple[TaskRow, ...]:
    """Return the task with this id or with a run of this id; else tasks whose ids contain it, the latest ids first.

    With `by_key`, tasks whose idempotency keys contain it come before these.
    """
    if not part or len(part) > _LONGEST_ID:
        return ()
    exact = tx.rows(
        """
        SELECT rowid FROM tasks WHERE task_id = ?
        UNION ALL SELECT t.rowid FROM runs r CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = ?
        """,
        (part, part),
    )
    in_key = "SELECT rowid FROM tasks WHERE idempotency_key > '' AND instr(idempotency_key, ?) > 0 LIMIT ?"
    in_id = (
        "SELECT rowid FROM tasks WHERE task_id >= '' AND instr(task_id, ?) > 0 ORDER BY task_id DESC LIMIT ?"
    )
    rows = exact or [
        row for sql in ((in_key, in_id) if by_key else (in_id,)) for row in tx.rows(sql, (part, limit))
    ]
    tx.restart_clock()
    return task_rows(tx, list(dict.fromkeys(row[0] for row in rows))[:limit], totals)


# --- details of one task ----------------------------------------------------------------------------------------------


_HAS_CHILDREN: Final = "EXISTS (SELECT 1 FROM tasks c WHERE c.parent_id = tasks.task_id)"


def task_detail(tx: ReadTransaction, task_id: str, totals: StepTotals) -> TaskDetail | None:
    """Return everything about one task; None if it is not in the store."""
    has_children = _HAS_CHILDREN if "tasks_children" in tx.indexes else "FALSE"
    row = tx.first(
        f"""
        SELECT rowid AS seq, substr(params, 1, ?) AS params, substr(completed_payload, 1, ?) AS result, steps,
               retry_strategy AS retry, max_reclaims, limit_key, {has_children} AS has_children
        FROM tasks WHERE task_id = ?
        """,  # noqa: S608 - constants
        (_DETAIL_VALUE_LIMIT + 1, _DETAIL_VALUE_LIMIT + 1, task_id),
    )
    tasks = task_rows(tx, [row["seq"]], totals) if row else ()
    if not row or not tasks:
        return None
    parents = chosen_tasks(tx, [tasks[0].parent_id], totals) if tasks[0].parent_id else ()
    attempts, waits = _attempts(tx, tasks[0]), _waits(tx, task_id)
    paused, queue_limits, _ = restrictions(tx)
    limit = None
    if row["limit_key"] is not None:
        from dura.store.queries.limits import key_limit  # Only loaded for stores that have limits.

        limit = key_limit(tx, task_id)
    return record(
        TaskDetail,
        row,
        task=tasks[0],
        params=shortened(row["params"], _DETAIL_VALUE_LIMIT),
        result=shortened(row["result"], _DETAIL_VALUE_LIMIT),
        steps=declared_steps(row["steps"]) or (),
        attempts=attempts,
        checkpoints=_checkpoints(tx, tasks[0], attempts),
        waits=waits,
        retries=retries_of(tx, tasks[0], waits),
        abandoned=abandoned_steps(tx, task_id),
        paused=next((each for each in paused if each.queue == tasks[0].queue), None),
        queue_limit=next((each for each in queue_limits if each.queue == tasks[0].queue), None),
        limit=limit,
        worker_gone=_worker_gone(tx, attempts),
        parent=parents[0] if parents else None,
        family=_family(tx, task_id, totals) if row["has_children"] else None,
    )


def _family(tx: ReadTransaction, task_id: str, totals: StepTotals) -> Family:
    children, rows = families.count_children(tx, task_id), families.tree(tx, task_id)
    tasks = {task.task_id: task for task in task_rows(tx, [row["seq"] for row in rows], totals)}
    counts = families.count_descendants(tx, task_id)
    return Family(
        children=children,
        **{state.value: counts.get(state, 0) for state in State},
        capped=tx.truncated or sum(counts.values()) == families.MOST_COUNTED,
        tree=tuple(
            record(Descendant, row, task=task, params=shortened(str(row["params"]), families.LONGEST_PARAMS))
            for row in rows
            if (task := tasks.get(row["task_id"]))
        ),
    )


def _worker_gone(tx: ReadTransaction, attempts: Sequence[AttemptRow]) -> bool:
    holder = attempts[-1].worker_id if attempts and attempts[-1].state == State.RUNNING else None
    return holder is not None and presences(tx, [holder])[holder] == "gone"


def _attempts(tx: ReadTransaction, task: TaskRow) -> tuple[AttemptRow, ...]:
    rows = tx.rows(
        """
        SELECT run_id, attempt, state, claimed_by AS worker_id, available_at, started_at, completed_at, failed_at,
               claim_expires_at, claim_token, reclaims, deferrals, sleep_cause, wake_event, failure_reason, unfit, unreached,
               lost, progress, CASE WHEN attempt > ? THEN log END AS log
        FROM runs WHERE task_id = ? ORDER BY attempt DESC LIMIT ?
        """,
        (task.attempts - _MOST_LOGS, task.task_id, _MOST_ATTEMPTS),
    )
    return tuple(
        record(
            AttemptRow,
            row,
            ended_at=_ended_at(row, task),
            wake_event=awaited_event(row),
            failure_reason=shortened(row["failure_reason"], _DETAIL_VALUE_LIMIT),
            unreached=declared_steps(row["unreached"]) or (),
            progress=progress_of(row["progress"]),
            log=_whole_lines(row["log"]),
            loss=loss_of(row),
        )
        for row in reversed(rows)
    )


def _whole_lines(log: str | None) -> str | None:
    """Return a log without its first line if that was cut: what is left of it could be a secret without its name."""
    text = None if log is None else str(log)
    return text if text is None or len(text) < LONGEST_LOG else text.partition("\n")[2]


def _ended_at(row: Row, task: TaskRow) -> datetime | None:
    match row["state"]:
        case State.COMPLETED:
            return moment_of(row["completed_at"])
        case State.FAILED:
            return moment_of(row["failed_at"])
        case State.CANCELLED if row["run_id"] == task.run_id:
            # A cancelled run has no time of its own.
            return task.ended_at
    return None


def _checkpoints(
    tx: ReadTransaction, task: TaskRow, attempts: Sequence[AttemptRow]
) -> tuple[CheckpointRow, ...]:
    rows = tx.rows(
        with_fragments(
            f"""
        SELECT checkpoint_name AS name, substr(state, 1, ?) AS value, COALESCE(length(@outcome_bytes), 0) AS size,
               owner_run_id AS run_id, updated_at AS finished_at, {tx.outcome_kind} AS kind
        FROM checkpoints WHERE task_id = ? ORDER BY @sorted_rowid DESC LIMIT ?
        """  # noqa: S608 - constants
        ),
        (_DETAIL_VALUE_LIMIT + 1, task.task_id, _MOST_STEPS + 1),
    )
    rows.reverse()
    runs = {attempt.run_id: attempt for attempt in attempts}
    previous = task.started_at
    if len(rows) > _MOST_STEPS:
        previous = moment_of(rows.pop(0)["finished_at"])
    found = []
    for row in rows:
        finished_at, run = moment_of(row["finished_at"]), runs.get(row["run_id"])
        starts = [moment for moment in (previous, run.started_at if run else None) if moment is not None]
        seconds = None
        if finished_at is not None and starts and row["kind"] not in NOT_STEPS:
            # The clock may have been set back.
            seconds = max(0.0, (finished_at - max(starts)).total_seconds())
        interrupted = run is not None and (run.reclaims or run.deferrals)
        found.append(
            record(
                CheckpointRow,
                row,
                value=shortened(row["value"], _DETAIL_VALUE_LIMIT),
                seconds=seconds,
                seconds_exact=not interrupted or (seconds or 0.0) < _EXACT_BELOW,
            )
        )
        # The step around a spawn goes on.
        if row["kind"] != OutcomeKind.STEP_SPAWN:
            previous = finished_at or previous
    return tuple(found)


def _waits(tx: ReadTransaction, task_id: str) -> tuple[Waiter, ...]:
    rows = tx.rows(
        f"""
        SELECT w.run_id, w.task_id, t.task_name AS name, w.step_name, w.event_name, w.timeout_at, w.asked_at,
               {PARKED} AND w.unreached IS NULL AS waiting,
               CASE WHEN (w.timeout_at IS NULL OR w.timeout_at >= ?)
                    AND NOT EXISTS (SELECT 1 FROM events e WHERE e.event_name = w.event_name) THEN w.question END AS question
        FROM runs r CROSS JOIN waits w ON w.run_id = r.run_id CROSS JOIN tasks t ON t.task_id = w.task_id
        WHERE r.task_id = ? AND {IS_STEP_WAIT} ORDER BY r.attempt, w.rowid LIMIT 200
        """,  # noqa: S608 - constants
        (tx.now, task_id),
    )
    return tuple(
        record(
            Waiter,
            row,
            question=question_in(row),
            remaining=families.remaining(tx, task_id, row["event_name"]),
        )
        for row in rows
    )


# --- before an action on several --------------------------------------------------------------------------------------

_MOST_COUNTED: Final = 100_000
"""Maximum number of removable tasks of one state, and of events, that are counted."""

_ENDED: Final = """
    SELECT 1 FROM main.tasks t INDEXED BY tasks_terminal
    WHERE state = ? AND terminal_at IS NOT NULL AND terminal_at < ?
"""

_UNUSED_EVENTS: Final = """
    SELECT 1 FROM main.events INDEXED BY events_emitted
    WHERE emitted_at < ? AND NOT EXISTS (SELECT 1 FROM waits w WHERE w.event_name = events.event_name)
"""


def chosen_tasks(tx: ReadTransaction, ids: Sequence[str], totals: StepTotals) -> tuple[TaskRow, ...]:
    """Return the tasks with these ids that still exist, in this order."""
    rows = tx.rows(
        "SELECT t.task_id, t.rowid AS seq FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value",
        (json.dumps(ids),),
    )
    found = {row["task_id"]: row["seq"] for row in rows}
    return task_rows(tx, [found[task_id] for task_id in ids if task_id in found], totals)


def finished_steps(tx: ReadTransaction, ids: Sequence[str]) -> tuple[StepCount, ...]:
    """Return the steps that any of these tasks has finished, in the order in which they were first finished."""
    rows = tx.rows(
        f"""
        SELECT c.checkpoint_name AS name, COUNT(*) AS tasks
        FROM json_each(?) pick CROSS JOIN checkpoints c ON c.task_id = pick.value WHERE {IS_STEP}
        GROUP BY c.checkpoint_name ORDER BY MIN(c.updated_at), c.checkpoint_name LIMIT 50
        """,  # noqa: S608 - constants
        (json.dumps(ids),),
    )
    return tuple(record(StepCount, row) for row in rows)


def removable(tx: ReadTransaction, before: datetime) -> Removable:
    """Count what a cleanup of everything that ended before this moment would remove.

    A file of dura 1.3.0 lacks the indexes for it, so nothing is counted there.
    """
    if not {"tasks_terminal", "tasks_live", "events_emitted"} <= tx.indexes:
        return Removable(before=before, completed=0, failed=0, cancelled=0, events=0, capped=True)
    cutoff = to_text(before)
    oldest = tx.first(OLDEST_LIVE)
    events_before = min(cutoff, oldest[0]) if oldest and oldest[0] else cutoff

    def count(rows: str, *values: str) -> int:
        return tx.count(f"SELECT COUNT(*) FROM ({rows} LIMIT {_MOST_COUNTED}) t", values)  # noqa: S608 - constants

    kept = IS_KEPT if tx.records_steps else IS_KEPT_IN_VERSION_7
    ended = f"{_ENDED} AND NOT ({kept})" if "tasks_children" in tx.indexes else _ENDED
    tasks = {state.value: count(ended, state, cutoff) for state in TERMINAL}
    events = count(_UNUSED_EVENTS, events_before)
    capped = tx.truncated or max(*tasks.values(), events) >= _MOST_COUNTED
    return Removable(before=before, **tasks, events=events, capped=capped)
