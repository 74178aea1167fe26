"""Reads the failed calls of a task's steps, for the task's details.

They are recorded in `dura_failed_calls`. For runs that an older dura executed, they are derived from the
runs' failure reasons.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from dura.records import AttemptRow, FailedCall
from dura.store.lifecycle.failure_reasons import is_failed_undoing, is_final, step_in
from dura.store.operations.steps.failed_calls import MAX_CALLS_PER_TASK
from dura.store.queries.read_transaction import ReadTransaction, json_of, record


def failed_calls(tx: ReadTransaction, task_id: str, attempts: Sequence[AttemptRow]) -> tuple[FailedCall, ...]:
    """Return the failed step calls since the task's last restart, oldest first.

    If a finished step was renamed, its calls get the new name.
    """
    recorded = _recorded(tx, task_id)
    calls = [*_known_to_runs(_runs_before(recorded, attempts)), *recorded][-MAX_CALLS_PER_TASK:]
    if not calls:
        return ()
    renamed = tx.rows(
        "SELECT was, checkpoint_name FROM checkpoints WHERE task_id = ? AND was IS NOT NULL", (task_id,)
    )
    names = {row[0]: str(row[1]) for row in renamed}
    return tuple(replace(call, step_name=names.get(call.step_name, call.step_name)) for call in calls)


def _recorded(tx: ReadTransaction, task_id: str) -> list[FailedCall]:
    rows = tx.rows(
        """
        SELECT step_name, number, run_id, began_at, ended_at, error FROM dura_failed_calls
        WHERE task_id = ? ORDER BY position DESC LIMIT ?
        """,
        (task_id, MAX_CALLS_PER_TASK),
    )
    return [record(FailedCall, row, **_error_fields(json_of(row["error"]))) for row in reversed(rows)]


def _runs_before(recorded: Sequence[FailedCall], attempts: Sequence[AttemptRow]) -> list[AttemptRow]:
    """Return the runs since the task's last restart that came before the first recorded failed call.

    An older dura, which did not record failed calls, may have executed these runs.
    """
    runs = [attempt for attempt in attempts if attempt.round == attempts[-1].round]
    if not recorded:
        return runs
    first = next((index for index, run in enumerate(runs) if run.run_id == recorded[0].run_id), 0)
    return runs[:first]


def _known_to_runs(runs: Sequence[AttemptRow]) -> Iterator[FailedCall]:
    """Yield a call for each run that has failed because of a step."""
    counts: Counter[str] = Counter()
    previous = None
    for run in runs:
        reason = json_of(run.failure_reason)
        if (step := step_in(reason)) is None:
            continue
        # Do not count a failure twice. The run that executes a task's undo steps ends with the same reason as
        # the run before it, or names that reason as its cause.
        if not is_failed_undoing(reason) and not (
            is_final(reason) and reason == previous and counts.total() == 0
        ):
            counts[step] += 1
            yield FailedCall(
                step_name=step,
                number=counts[step],
                run_id=run.run_id,
                began_at=None,
                ended_at=run.ended_at,
                **_error_fields(reason),
            )
        if is_final(reason):
            counts.clear()
        previous = reason


def _error_fields(error: Any) -> dict[str, str]:
    known = error if isinstance(error, dict) else {"message": error}
    keys = {"error_type": "type", "message": "message", "traceback": "traceback"}
    return {field: str(known.get(key) or "") for field, key in keys.items()}
