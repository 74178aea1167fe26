"""What a pool asks until there is a schedule. It is apart from `schedules`, which a program without any does not load."""

from __future__ import annotations

from dura.store.core.connection import Connection


def has_added_schedules(connection: Connection) -> bool:
    """Whether a schedule was added at run time."""
    return bool(connection.execute("SELECT 1 FROM dura_schedules ORDER BY name LIMIT 1").fetchall())
