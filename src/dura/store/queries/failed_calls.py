"""The failed calls of a task's steps."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from dura.records import AttemptRow, FailedCall
from dura.store.lifecycle.failure_reasons import is_failed_undoing, is_final, step_in
from dura.store.operations.steps.failed_calls import MOST_OF_TASK
from dura.store.queries.read_transaction import ReadTransaction, json_of, record


def failed_calls(tx: ReadTransaction, task_id: str, attempts: Sequence[AttemptRow]) -> tuple[FailedCall, ...]:
    """Return the failed calls of a task's current round, oldest first, under the names that its finished steps have."""
    recorded = _recorded(tx, task_id)
    calls = [*_known_to_runs(_runs_before(recorded, attempts)), *recorded][-MOST_OF_TASK:]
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
        (task_id, MOST_OF_TASK),
    )
    return [record(FailedCall, row, **_error_fields(json_of(row["error"]))) for row in reversed(rows)]


def _runs_before(recorded: Sequence[FailedCall], attempts: Sequence[AttemptRow]) -> list[AttemptRow]:
    """Return the runs of the current round that came before the first recorded call, as those of an older dura do."""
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
        # The run that undoes a task's steps ends with the reason of the run before it, or names that as its cause.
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
