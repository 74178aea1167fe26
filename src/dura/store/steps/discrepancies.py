"""Records discrepancies: cases in which a task dropped or repeated work, or got an outcome for other input.

A task has one row in `dura_discrepancies` per kind and step, which describes the latest such call.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.records.discrepancy_kinds import DiscrepancyKind, warning

HAS_UNREAD: Final = """(
    SELECT 1 FROM dura_messages m INDEXED BY dura_messages_unread WHERE m.task_id = tasks.task_id
        AND m.read_at IS NULL LIMIT 1
) IS NOT NULL"""
"""SQL for whether a row of `tasks` has an unread message.

The statements that end a task include it, which saves a separate query.
"""

MAX_UNDO_STEPS_LEFT: Final = 20
"""Maximum number of a task's skipped undo steps that are recorded at once."""

IS_UNDO_OWED: Final = f"""(
    (SELECT 1 FROM checkpoints k WHERE k.task_id = c.task_id AND k.checkpoint_name = c.step_name) IS NULL
    AND (SELECT 1 FROM dura_discrepancies d WHERE d.task_id = c.task_id
         AND d.kind IN ('{DiscrepancyKind.IRREVERSIBLE}', '{DiscrepancyKind.WORK_LEFT}') LIMIT 1) IS NULL
)"""  # noqa: S608 - constants
"""SQL for whether the undo step in the `undo_left` row `c` has neither run nor been waived."""


class NewDiscrepancy(NamedTuple):
    """A discrepancy to record. `Discrepancy` explains the fields."""

    kind: DiscrepancyKind
    step: str = ""
    unused: str | None = None


def is_recorded(connection: Connection, task_id: str, new: NewDiscrepancy) -> bool:
    """Whether this exact discrepancy is already recorded for the task."""
    return _recorded(connection, task_id, new) == [new.unused]


def record(tx: Transaction, task_id: str, new: NewDiscrepancy) -> bool:
    """Record a discrepancy. Returns whether the task had none of this kind and step since its last restart."""
    tx.lock_tasks([task_id])
    before = _recorded(tx.connection, task_id, new)
    if before == [new.unused]:
        return False
    values = new._asdict() | {"task": task_id, "now": tx.now}
    # A task may restart for years, with new names in each round.
    tx.execute(
        "DELETE FROM dura_discrepancies WHERE task_id = :task AND restarts != (SELECT restarts FROM tasks "
        "WHERE task_id = :task)",
        values,
    )
    tx.execute(
        """
        INSERT INTO dura_discrepancies (task_id, kind, step_name, restarts, noted_at, unused)
        SELECT task_id, :kind, :step, restarts, :now, :unused FROM tasks WHERE task_id = :task
        ON CONFLICT (task_id, kind, step_name) DO UPDATE SET
            noted_at = excluded.noted_at, unused = excluded.unused
        """,
        values,
    )
    return not before


def record_unread(tx: Transaction, task_id: str, name: str) -> None:
    """Record that a task ended with unread messages, and log a warning after the commit.

    The store logs the warning because the task's function may not be running.
    """
    if record(tx, task_id, NewDiscrepancy(DiscrepancyKind.UNREAD_MESSAGE)):
        tx.warnings += (warning(name, task_id, DiscrepancyKind.UNREAD_MESSAGE),)


def record_dropped_answer(tx: Transaction, task_id: str, name: str, step: str) -> None:
    """Record that an answer was dropped because its question has changed, and log that after the commit."""
    record(tx, task_id, NewDiscrepancy(DiscrepancyKind.ASKED_AGAIN, step))
    tx.warnings += (warning(name, task_id, DiscrepancyKind.ASKED_AGAIN, step),)


def forget_unread(tx: Transaction, task_id: str) -> None:
    """Delete a task's `unread_message` discrepancy, since a requeue lets it or its successor read the messages."""
    tx.execute(
        "DELETE FROM dura_discrepancies WHERE task_id = ? AND kind = ?",
        (task_id, DiscrepancyKind.UNREAD_MESSAGE),
    )


def forget_end(tx: Transaction, task_ids: Sequence[str]) -> None:
    """Delete the discrepancies saying that tasks have ended with work or messages left, since the tasks resume."""
    kinds = (
        DiscrepancyKind.IRREVERSIBLE,
        DiscrepancyKind.WORK_LEFT,
        DiscrepancyKind.UNDO_LEFT,
        DiscrepancyKind.UNDO_UNKNOWN,
        DiscrepancyKind.UNREAD_MESSAGE,
    )
    # In one statement for all tasks, PostgreSQL may search the whole index by the kinds.
    tx.executemany(
        "DELETE FROM dura_discrepancies WHERE task_id = ? AND kind IN (?, ?, ?, ?, ?)",
        [(task_id, *kinds) for task_id in task_ids],
    )


def undo_steps_left(connection: Connection, task_id: str) -> list[str]:
    """Return the undo steps that a failed or cancelled task has recorded as `undo_left` and still has not run."""
    sql = f"""
        SELECT c.step_name FROM dura_discrepancies c WHERE c.task_id = ? AND c.kind = ? AND {IS_UNDO_OWED}
    """  # noqa: S608 - a constant
    rows = connection.execute(sql, (task_id, DiscrepancyKind.UNDO_LEFT)).fetchall()
    return sorted(step for (step,) in rows)


def steps_with(connection: Connection, task_id: str, kind: DiscrepancyKind) -> list[str]:
    """The steps for which a task has a discrepancy of this kind."""
    sql = "SELECT step_name FROM dura_discrepancies WHERE task_id = ? AND kind = ?"
    return sorted(step for (step,) in connection.execute(sql, (task_id, kind)).fetchall())


def _recorded(connection: Connection, task_id: str, new: NewDiscrepancy) -> list[str | None]:
    """Return a list with the stored discrepancy's `unused` value, or [] if none is stored since the last restart."""
    sql = """
        SELECT unused FROM dura_discrepancies WHERE task_id = :task AND kind = :kind AND step_name = :step
        AND restarts = (SELECT restarts FROM tasks WHERE task_id = :task)
    """
    rows = connection.execute(sql, {"task": task_id, "kind": new.kind, "step": new.step}).fetchall()
    return [unused for (unused,) in rows]
