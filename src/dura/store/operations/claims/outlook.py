"""What a worker on a server needs to know before it waits, after a claim that has found nothing."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dura.reserved import StateNamespace
from dura.store.core.connection import Connection
from dura.store.operations.claims.claim import seconds_until_due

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
"""It reads one entry of the index for each queue, however many runs a paused queue has."""


def outlook(connection: Connection, now: str, queues: Sequence[str] | None) -> tuple[float | None, bool]:
    """`seconds_until_due`, and whether a run is pending in one of the queues that is not paused. None stands for all queues."""
    # They are read last, so that they need no exchange of their own.
    if queues is None:
        pending = [connection.execute(_PENDING_ANYWHERE)]
    else:
        pending = [connection.execute(_PENDING_IN_QUEUE, (queue,)) for queue in queues]
    return seconds_until_due(connection, now), any(each.fetchall() for each in pending)
