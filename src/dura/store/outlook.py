"""Tells a PostgreSQL worker whose claim found nothing how long it can wait before it tries again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dura.base.reserved import StateNamespace
from dura.db.connection import Connection
from dura.store.claim import seconds_until_due

_UNPAUSED: Final = f"(SELECT 1 FROM state WHERE namespace = '{StateNamespace.PAUSED}' AND key = name) IS NULL"  # noqa: S608 - a constant

_PENDING_IN_QUEUE: Final = f"""
    SELECT 1 FROM (SELECT min(queue) AS name FROM runs WHERE state = 'pending' AND queue = ?) found
    WHERE name IS NOT NULL AND {_UNPAUSED}
"""  # noqa: S608 - a constant

_PENDING_ANYWHERE: Final = f"""
    WITH RECURSIVE found (name) AS (
        SELECT max(queue) FROM runs WHERE state = 'pending'
        UNION ALL
        SELECT (SELECT max(queue) FROM runs WHERE state = 'pending' AND queue < name) FROM found WHERE name IS NOT NULL
    )
    SELECT 1 FROM found WHERE name IS NOT NULL AND {_UNPAUSED} LIMIT 1
"""  # noqa: S608 - a constant
"""Checks whether any unpaused queue has a pending run, by reading only one index entry per queue."""


def outlook(connection: Connection, now: str, queues: Sequence[str] | None) -> tuple[float | None, bool]:
    """Return the result of `seconds_until_due`, and whether an unpaused queue in `queues` has a pending run.

    If `queues` is None, all queues count.
    """
    # These results are fetched last, so that the statements need no round trip of their own.
    if queues is None:
        pending = [connection.execute(_PENDING_ANYWHERE)]
    else:
        pending = [connection.execute(_PENDING_IN_QUEUE, (queue,)) for queue in queues]
    return seconds_until_due(connection, now), any(each.fetchall() for each in pending)
