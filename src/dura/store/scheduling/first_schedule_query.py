"""The query with which a worker pool watches for the first schedule.

It is separate from `schedules`, so that a program without schedules does not import that module.
"""

from dura.db.connection import Connection


def has_added_schedules(connection: Connection) -> bool:
    """Whether a schedule was added at run time."""
    return bool(connection.execute("SELECT 1 FROM dura_schedules WHERE added = 1 LIMIT 1").fetchall())
