"""The deadlines of tasks as pools have registered them, for callers that spawn a task by its name."""

from __future__ import annotations

from dura.db.connection import Connection
from dura.errors import UNREADABLE, raised_by_dura
from dura.stored_json.codec import decode


def registered_deadlines(connection: Connection) -> dict[str, float | None]:
    """Return each task name's deadline in seconds, or None if it has none. Damaged registrations are skipped."""
    found: dict[str, float | None] = {}
    rows = connection.execute("SELECT definitions, stopped_at FROM dura_pools ORDER BY rowid DESC").fetchall()
    # Stopped pools come last, since after a rollback the newest pool is not the one whose code runs.
    for text in dict.fromkeys(row[0] for row in sorted(rows, key=lambda row: row[1] is not None)):
        try:
            definitions = decode(text)
        except raised_by_dura(*UNREADABLE):
            continue
        for name, definition in definitions.items() if isinstance(definitions, dict) else ():
            seconds = definition.get("deadline") if isinstance(definition, dict) else None
            found.setdefault(name, seconds if isinstance(seconds, int | float) else None)
    return found
