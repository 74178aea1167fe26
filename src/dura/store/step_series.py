"""Reads and marks the records of spawns and sends, which have numbers instead of names.

`checkpoints.made_in` says which call of the task's code has last made or repeated a record's call. It is written
in the caller's transaction, so a rollback frees the record for that code's next equal call.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from dura.base.states import Handling
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.records import TaskRef

_IS_FREE: Final = "task_id = ? AND checkpoint_name = ? AND COALESCE(made_in, '') != ?"
_MARK: Final = f"UPDATE checkpoints SET made_in = ? WHERE {_IS_FREE}"  # noqa: S608 - a constant


class Effect(NamedTuple):
    """The record of a spawn from a step, or from a task without a context."""

    number: int
    step: str
    child_id: str
    params: str
    made_in: str | None
    is_awaited: int | None


def effects(connection: Connection, task_id: str, series: str) -> list[Effect]:
    """Return the spawns of a series, in order."""
    # Their names begin with that of the series, so the primary key finds them.
    rows = connection.execute(
        """
        SELECT c.number, c.checkpoint_name, c.child_id, COALESCE(c.params, t.first_params, t.params, 'null'),
               c.made_in, c.awaited
        FROM checkpoints c LEFT JOIN tasks t ON t.task_id = c.child_id
        WHERE c.task_id = ? AND c.checkpoint_name >= ? AND c.checkpoint_name < ? AND c.series = ?
        AND c.child_id IS NOT NULL
        """,
        (task_id, series, f"{series}!", series),
    )
    return sorted(Effect(*row) for row in rows.fetchall())


def take(tx: Transaction, task_id: str, steps: Sequence[str], start: int, attempt: str) -> int:
    """Mark the first free one of some records with equal params, and return its index, or else `len(steps)`.

    The caller has taken the records before `start`, but a rollback may have freed the last of those.
    """
    is_free = f"SELECT 1 FROM checkpoints WHERE {_IS_FREE}"  # noqa: S608 - a constant
    while start and tx.execute(is_free, (task_id, steps[start - 1], attempt)).fetchall():
        start -= 1
    while start < len(steps) and not tx.changes(_MARK, (attempt, task_id, steps[start], attempt)):
        start += 1
    return start


def mark(tx: Transaction, task_id: str, steps: Iterable[str], attempt: str) -> None:
    """Record that `attempt` has repeated these calls."""
    tx.executemany(_MARK, [(attempt, task_id, step, attempt) for step in steps])


def note_fatal(tx: Transaction, task_id: str, steps: Iterable[str]) -> None:
    """Record that the exception which these calls have handled went on to end the attempt."""
    tx.executemany(
        "UPDATE checkpoints SET handling = ? WHERE task_id = ? AND checkpoint_name = ? AND series IS NOT NULL "
        "AND COALESCE(handling, '') != ?",
        [(Handling.FATAL_ERROR.value, task_id, step, Handling.NOTHING.value) for step in steps],
    )


def latest_runs(connection: Connection, task_ids: Sequence[str]) -> dict[str, TaskRef]:
    """Return a reference to each of these tasks, by its id."""
    rows = connection.execute(
        "SELECT t.task_id, t.last_attempt_run, t.attempts "
        "FROM json_each(?) one CROSS JOIN tasks t ON t.task_id = one.value",
        (json.dumps(task_ids),),
    )
    return {
        task_id: TaskRef(task_id=task_id, run_id=run_id, attempt=attempt, created=False)
        for task_id, run_id, attempt in rows.fetchall()
    }
