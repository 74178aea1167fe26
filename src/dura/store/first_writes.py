"""Finds the writes that tasks stored before any other call.

A "write" is a call outside a step whose effect is recorded once, such as an `emit` or the answer of
`ctx.patched`.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dura.base.states import TERMINAL, OutcomeKind
from dura.db.connection import Connection

_MAX_EXAMINED_TASKS: Final = 2_000
"""Maximum number of recent tasks that `first_writes` examines, among unfinished tasks and per terminal state."""


class FirstWrite(NamedTuple):
    """A write between steps, such as a patch's answer, that a task stored before any other outcome."""

    at: str
    task_id: str
    step: str


def first_writes(connection: Connection, task_name: str) -> list[FirstWrite]:
    """Return the writes that recent tasks of this name stored before any outcome or failed call, latest first."""
    found: list[FirstWrite] = []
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
                    AND EXISTS (SELECT 1 FROM checkpoints w WHERE w.task_id = r.task_id AND w.kind = :write)
                LIMIT {_MAX_EXAMINED_TASKS}
            ) t JOIN checkpoints c ON c.task_id = t.task_id AND c.kind = :write
            WHERE c.rowid <= COALESCE(t.first_outcome, c.rowid) AND c.updated_at <= COALESCE(t.failed_at, c.updated_at)
            """,  # noqa: S608 - constants
            {"name": task_name, "write": OutcomeKind.WRITE.value},
        )
        found += map(FirstWrite._make, rows.fetchall())
    return sorted(found, reverse=True)
