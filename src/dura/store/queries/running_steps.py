"""Finds the current step of running tasks: the steps in progress, or else the next or the latest step."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dura.base.states import OutcomeKind
from dura.db.connection import Row
from dura.db.reading import LAST_ROWID, ReadTransaction
from dura.records import StepInProgress
from dura.store.queries.conditions import IS_STEP
from dura.store.queries.pools import steps_in_progress

_MAX_STEPS_PER_TASK: Final = 500
"""How many steps of one task `latest_steps` reads."""

_MAX_RECENT_CHECKPOINTS: Final = 2_000
"""How many of the store's newest checkpoints `latest_steps` searches for tasks with too many steps."""


def unfinished_steps(tx: ReadTransaction, runs: Sequence[Row]) -> dict[str, tuple[StepInProgress, ...]]:
    """Return the steps that each run's pool reports as running, by run id, without those that have finished.

    Pools report only once a second, so their last report may name a step that has finished since.
    """
    reported = [(run, steps_in_progress(run["activity"], run["claim_token"])) for run in runs]
    outcomes = tx.rows_for_each(
        "SELECT task_id, checkpoint_name, kind FROM checkpoints WHERE task_id = ? AND checkpoint_name = ?",
        [(run["task_id"], step.step_name) for run, steps in reported for step in steps if step.step_name],
    )
    failures = (OutcomeKind.FAILURE, OutcomeKind.UNDO_FAILURE)
    finished = {(row["task_id"], row["checkpoint_name"]) for row in outcomes if row["kind"] not in failures}
    return {
        run["run_id"]: tuple(step for step in steps if (run["task_id"], step.step_name) not in finished)
        for run, steps in reported
    }


def latest_steps(tx: ReadTransaction, tasks: Sequence[Row]) -> dict[str, str]:
    """Return the name of the step that each task finished last, by task id.

    No index has a task's steps in order. So for a task with very many steps, only the store's newest
    checkpoints are searched, and the task is left out if none of them is its own.
    """
    rows = tx.rows_for_each(
        f"""
        SELECT task_id, checkpoint_name FROM checkpoints WHERE rowid = (
            SELECT CASE WHEN COUNT(*) < {_MAX_STEPS_PER_TASK} THEN MAX(l.seq) END
            FROM (SELECT rowid AS seq FROM checkpoints WHERE task_id = ? AND {IS_STEP} LIMIT {_MAX_STEPS_PER_TASK}) l)
        """,  # noqa: S608 - constants
        [(task["task_id"],) for task in tasks if task["steps_done"] < _MAX_STEPS_PER_TASK],
    )
    if missing := {task["task_id"] for task in tasks if task["steps_done"]} - {row[0] for row in rows}:
        recent = tx.rows(
            f"""
            SELECT task_id, CASE WHEN {IS_STEP} THEN checkpoint_name END FROM checkpoints
            WHERE rowid < ? ORDER BY rowid DESC LIMIT ?
            """,  # noqa: S608 - a constant
            (LAST_ROWID, _MAX_RECENT_CHECKPOINTS),
        )
        rows += [row for row in reversed(recent) if row[0] in missing and row[1] is not None]
    return {row[0]: str(row[1]) for row in rows}
