"""Finds the pending runs that execute undo steps, however many other runs are ahead of them."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from dura.base.states import State
from dura.db.connection import Connection
from dura.db.counts import counts
from dura.store.claim import ANY_PRIORITY, ClaimRequest, room_in

_MAX_FOUND_RUNS: Final = 16
"""Maximum number of runs found per queue and task name. Other workers compete for them, so one is too few."""

_SELECT: Final = """
    SELECT t.last_attempt_run FROM tasks t INDEXED BY tasks_undoing
    WHERE t.ending IS NOT NULL AND t.terminal_at IS NULL AND t.task_name = ?
      AND (SELECT r.state = 'pending' AND r.queue = ? AND r.priority <= ? FROM runs r
          WHERE r.run_id = t.last_attempt_run)
    LIMIT ?
"""


def pending_undo_runs(connection: Connection, request: ClaimRequest, names: Collection[str]) -> list[str]:
    """Return the ids of some pending runs that execute undo steps, for tasks with these names.

    Only runs that `request` may claim are returned.
    """
    highest = ANY_PRIORITY if request.max_priority is None else request.max_priority
    found: list[str] = []
    for queue, name, state, _ in counts(connection):
        is_served = request.queues is None or queue in request.queues
        if state == State.PENDING and name in names and is_served and room_in(connection, queue):
            rows = connection.execute(_SELECT, (name, queue, highest, _MAX_FOUND_RUNS)).fetchall()
            found += [row[0] for row in rows]
    return found
