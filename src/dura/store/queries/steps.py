"""Reads the steps that wait for a retry, and the steps that were abandoned after a timeout.

A row of `dura_calls` stays after its step has finished, so it counts only while the step has no outcome.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from dura.base.states import TERMINAL, State
from dura.db.connection import Row
from dura.db.reading import ReadTransaction
from dura.records import AbandonedStep, ResultForm, RetryingTasks, StepRetry, TaskRow, Waiter
from dura.store.events import UNFIT_PAYLOAD_OF_RUN
from dura.store.queries.presence import presences
from dura.store.queries.rows import by_column, grouped, json_of, record

BACKOFF: Final = """
    r.sleep_cause = 'backoff' AS is_in_backoff,
    CASE WHEN r.sleep_cause = 'backoff' AND r.started_at IS NOT NULL THEN r.available_at END AS resumes_at
"""
"""The columns that say whether the run `r` sleeps in a backoff, and when it resumes if it has started.

The new run that follows a failed run also sleeps in a backoff, but has not started.
"""

_MAX_SHOWN_STEPS: Final = 200
"""Maximum number of retrying steps, of abandoned steps and of result forms in the details of a task."""

_MAX_SLEEPERS: Final = 1_000
"""Maximum number of sleeping runs that `retrying_tasks` reads."""


def retried_steps(tx: ReadTransaction, runs: Iterable[Row]) -> dict[str, StepRetry]:
    """Return the step for which each run sleeps in a backoff, by task id.

    The rows need the columns `task_id` and `BACKOFF`.
    """
    resumes = {run["task_id"]: run["resumes_at"] for run in runs if run["is_in_backoff"]}
    found = {}
    for task_id, rows in _unfinished(tx, resumes).items():
        timed = [row for row in rows if row["due_at"] is not None]
        if resumes[task_id] is None:
            # The previous run has failed. A step that is already due cannot be what this run waits for.
            steps = [row for row in timed if row["failures"] and str(row["due_at"]) > tx.now]
        else:
            # The run is due just after its step, unless a timer or the task's deadline comes first.
            steps = [row for row in reversed(timed) if str(row["due_at"]) <= str(resumes[task_id])] or timed
        if steps:
            found[task_id] = record(StepRetry, steps[0])
    return found


def retrying_tasks(tx: ReadTransaction) -> tuple[RetryingTasks, ...]:
    """Return the number of tasks that wait to retry a step, per task name and step, the largest first."""
    runs = tx.rows(
        f"""
        SELECT r.*, (SELECT t.task_name FROM tasks t WHERE t.task_id = r.task_id) AS name
        FROM (SELECT r.task_id, {BACKOFF} FROM runs r WHERE r.state = 'sleeping'
              ORDER BY r.available_at LIMIT ?) r
        WHERE r.resumes_at IS NOT NULL
        """,  # noqa: S608 - constants
        (_MAX_SLEEPERS,),
    )
    if not (retries := retried_steps(tx, runs)):
        return ()
    capped = (
        tx.count_up_to(_MAX_SLEEPERS + 1, "runs WHERE state = 'sleeping'") > _MAX_SLEEPERS or tx.truncated
    )
    waiting = [(str(run["name"]), retries[run["task_id"]]) for run in runs if run["task_id"] in retries]
    found = [
        RetryingTasks(name=name, retry=alike[0][1], tasks=len(alike), capped=capped)
        for (name, _), alike in grouped(waiting, lambda each: (each[0], each[1].step_name)).items()
    ]
    return tuple(sorted(found, key=lambda each: -each.tasks))


def retries_of(tx: ReadTransaction, task: TaskRow, waits: Sequence[Waiter]) -> tuple[StepRetry, ...]:
    """Return the steps of a task that will be called again, the one that is due first at the top."""
    if task.state in TERMINAL:
        return ()
    retries = [record(StepRetry, row) for row in _unfinished(tx, [task.task_id])[task.task_id]]
    # Polls, and the code between steps (the empty name), continue without storing an outcome. Their rows
    # therefore count only until they are due.
    go_on = {"", *(wait.step_name for wait in waits)}
    return tuple(
        each
        for each in retries
        if each.step_name not in go_on or each == task.next_retry or (each.due_at or tx.moment) > tx.moment
    )[:_MAX_SHOWN_STEPS]


def abandoned_steps(tx: ReadTransaction, task_id: str) -> tuple[AbandonedStep, ...]:
    """Return the steps of a task that have overrun their time and not returned."""
    rows = tx.rows(
        """
        SELECT step_name, abandoned AS calls, abandoned_at AS at, COALESCE(abandoned_by, '') AS worker_id
        FROM dura_calls WHERE task_id = ? AND abandoned > 0 ORDER BY step_name LIMIT ?
        """,
        (task_id, _MAX_SHOWN_STEPS),
    )
    present = presences(tx, {str(row["worker_id"]) for row in rows})
    return tuple(record(AbandonedStep, row, presence=present[str(row["worker_id"])]) for row in rows)


def supervised_calls(tx: ReadTransaction, task_ids: Sequence[str]) -> dict[str, Row]:
    """Return an abandoned step call that may still be running in a supervised process, by task id."""
    rows = tx.rows_of(
        """
        SELECT a.task_id, a.step_name, a.abandoned_at, a.abandoned_by, a.abandoned_until
        FROM json_each(?) pick CROSS JOIN dura_calls a ON a.task_id = pick.value WHERE a.abandoned_until > ?
        """,
        task_ids,
        tx.now,
    )
    return {row["task_id"]: row for row in rows}


def result_forms(tx: ReadTransaction, task_id: str) -> tuple[ResultForm, ...]:
    """Return the form (JSON schema) of the result of each step that has not produced a result itself.

    This includes steps whose result an operator has supplied.
    """
    forms = (
        "SELECT step_name, result_form FROM dura_calls WHERE task_id = ? AND result_form IS NOT NULL "
        "AND tried = 1 "
        "ORDER BY step_name"
    )
    if not (rows := tx.rows(forms, (task_id,))):
        return ()
    outcomes = tx.rows(
        "SELECT COALESCE(was, checkpoint_name) AS first_name, checkpoint_name AS name, kind IS NULL AND "
        "given_by IS NULL AS is_own "
        "FROM checkpoints WHERE task_id = ?",
        (task_id,),
    )
    names = {row["first_name"]: None if row["is_own"] else row["name"] for row in outcomes}
    return tuple(
        ResultForm(step_name=str(name), form=row["result_form"])
        for row in rows
        if (name := names.get(row["step_name"], row["step_name"]))
        and isinstance(json_of(row["result_form"]), dict)
    )[:_MAX_SHOWN_STEPS]


def unfit_payload(tx: ReadTransaction, task: TaskRow) -> ResultForm | None:
    """Return the step and expected form of a payload that blocks the task because it has the wrong type.

    Return None if there is no such payload that an operator may replace.
    """
    is_waiting = task.state in (State.PENDING, State.SLEEPING) and task.ending is None
    row = tx.first(UNFIT_PAYLOAD_OF_RUN, (task.run_id,)) if is_waiting else None
    match json_of(row["unfit_payload"]) if row else None:
        case {"step": str(step), "form": form, "claim": claim} if row and claim == row["claim_token"]:
            return ResultForm(step_name=step, form=form if isinstance(json_of(form), dict) else "{}")
        case _:
            return None


def _unfinished(tx: ReadTransaction, task_ids: Collection[str]) -> defaultdict[str, list[Row]]:
    """Return the `dura_calls` rows of steps that wait to be called again, by task id, in order of due time.

    A task that is being undone calls only its undo steps.
    """
    rows = tx.rows_of(
        """
        SELECT a.task_id, a.step_name, a.failures, a.pauses, a.due_at, a.reason, a.allowed AS attempts
        FROM json_each(?) pick CROSS JOIN dura_calls a ON a.task_id = pick.value
        WHERE a.reason IS NOT NULL
        AND (a.undo_kind IS NOT NULL OR (SELECT t.ending FROM tasks t WHERE t.task_id = a.task_id) IS NULL)
        AND (SELECT 1 FROM checkpoints c WHERE c.task_id = a.task_id AND c.checkpoint_name = a.step_name) IS NULL
        """,
        task_ids,
    )
    # The attempts of a renamed step are kept under its former name.
    former = (
        "SELECT c.task_id, c.was FROM json_each(?) pick CROSS JOIN checkpoints c ON c.task_id = pick.value "
        "WHERE c.was IS NOT NULL"
    )
    finished = {tuple(row) for row in tx.rows_of(former, {row["task_id"] for row in rows})}
    rows.sort(key=lambda row: (str(row["due_at"] or ""), str(row["step_name"])))
    return by_column((row for row in rows if (row["task_id"], row["step_name"]) not in finished), "task_id")
