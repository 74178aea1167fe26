"""Lets a pool end the tasks of its store that have missed their deadlines, whatever their queues and names are."""

from __future__ import annotations

import math
from functools import partial
from time import monotonic
from typing import Final

from dura.clock import seconds_between
from dura.engine import DurableEngine
from dura.log import logger_of
from dura.store.operations import deadlines
from dura.workers.takeover import PATIENCE

logger = logger_of("dura.workers")

_GRACE_SECONDS: Final = 0.9
"""How long a late task is left to the workers, since only they call its hooks. A little less than the time between two turns."""

_LONGEST_TURN_SECONDS: Final = 0.25
"""After this, no further batch begins. The same thread renews the pool's leases."""


class DeadlineWatch:
    """Ends the tasks that were already late at its previous turn. It only writes if there are any."""

    def __init__(self, engine: DurableEngine) -> None:
        self._engine = engine
        self._until = ""
        """The store's time at the previous turn."""
        self._turned_at = -math.inf

    def turn(self) -> None:
        """Do what is due; call it about once a second."""
        if (began := monotonic()) - self._turned_at < _GRACE_SECONDS:
            return
        until, self._until, self._turned_at = self._until, self._engine.database.now(), began
        while until and end_late_tasks(self._engine, min(until, self._until)) == deadlines.BATCH:
            if monotonic() - began >= _LONGEST_TURN_SECONDS:
                return


def end_late_tasks(engine: DurableEngine, until: str) -> int:
    """End a batch of the tasks whose deadlines were at or before a time, and that no worker holds. Returns how many."""
    late = engine.database.read(partial(deadlines.missed, until=until))
    ended = engine.database.write(partial(deadlines.end_missed, late=late), patience=PATIENCE) if late else []
    for task in ended:
        fate = "fails once a worker has undone its steps" if task.undoes_first else "failed for good"
        logger.error("%s: task %s %s: %s", task.name, task.task_id, fate, task.message)
    return len(ended)


def seconds_to_deadline(engine: DurableEngine) -> float | None:
    """Seconds until the next deadline of a live task; None if there is none."""
    now = engine.database.now()
    deadline = engine.database.read(partial(deadlines.next_deadline, after=now))
    return None if deadline is None else seconds_between(now, deadline)
