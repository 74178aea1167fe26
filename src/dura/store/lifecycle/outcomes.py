"""The stored outcomes of steps: rows of `checkpoints`, written and read without any check of the caller."""

from __future__ import annotations

from collections.abc import Sequence

from dura.records.outcomes import CANCELLED as CANCELLED
from dura.records.outcomes import FAILURES as FAILURES
from dura.records.outcomes import FIRED as FIRED
from dura.records.outcomes import REMOVED as REMOVED
from dura.records.outcomes import SPAWNS as SPAWNS
from dura.records.outcomes import TIMED_OUT as TIMED_OUT
from dura.records.outcomes import Stored as Stored
from dura.records.outcomes import child_in as child_in
from dura.records.outcomes import failed_in as failed_in
from dura.records.outcomes import failure_in as failure_in
from dura.records.outcomes import group_in as group_in
from dura.records.outcomes import of_failure as of_failure
from dura.records.outcomes import of_group as of_group
from dura.records.outcomes import of_group_end as of_group_end
from dura.records.outcomes import of_spawn as of_spawn
from dura.records.outcomes import of_task as of_task
from dura.records.outcomes import task_in as task_in
from dura.states import OutcomeKind
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction


def has_kind(kinds: Sequence[OutcomeKind]) -> str:
    """Whether a row of `checkpoints` has one of these kinds, as SQL."""
    return f"(COALESCE(kind, '') IN ({', '.join(repr(kind.value) for kind in kinds)}))"


def peek(connection: Connection, task_id: str, step: str) -> Stored | None:
    """The step's result, if it has one."""
    row = connection.execute(
        "SELECT state, kind FROM checkpoints WHERE task_id = ? AND checkpoint_name = ?", (task_id, step)
    ).fetchone()
    return None if row is None else Stored(row[0], kind=row[1])


def write(
    tx: Transaction,
    task_id: str,
    step: str,
    outcome: Stored,
    run_id: str | None,
    was: str | None = None,
    microseconds: int | None = None,
) -> None:
    """Insert the checkpoint; one that exists stays as it is."""
    child_id = child_in(step, outcome) if outcome.kind in SPAWNS else None
    tx.execute(
        "INSERT INTO checkpoints (task_id, checkpoint_name, state, owner_run_id, updated_at, kind, was, child_id, microseconds) "
        "VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT (task_id, checkpoint_name) DO NOTHING",
        (task_id, step, outcome.value, run_id, tx.now, outcome.kind, was, child_id, microseconds),
    )


def forget(tx: Transaction, task_id: str, step: str) -> None:
    """Delete the checkpoint."""
    tx.execute("DELETE FROM checkpoints WHERE task_id = ? AND checkpoint_name = ?", (task_id, step))
