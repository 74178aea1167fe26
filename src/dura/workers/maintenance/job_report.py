"""Tells the monitor which periodic jobs of a process keep failing.

While no job fails, the store is not used.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from dura.base.ids import new_id
from dura.db.backend import PATIENCE, Backend
from dura.errors import EngineError
from dura.store.pools import HEARTBEAT_SECONDS, JobTrouble, report_jobs


class JobReport:
    """Maintains the stored report of one pool or supervisor. Only one thread may use this object."""

    def __init__(self, database: Backend) -> None:
        self._database, self._key = database, new_id()
        self._stored: list[tuple[str, bool]] = []
        """The failing jobs in the stored report, as (name, whether it raised an error instead of hanging)."""
        self._stored_at = 0.0

    def renew(self, troubles: Sequence[JobTrouble]) -> None:
        """Store the report if the list of failing jobs has changed, or if the report's heartbeat is due."""
        database, jobs = self._database, [(each.name, each.error is not None) for each in troubles]
        is_due = bool(jobs) and abs(database.stopwatch() - self._stored_at) >= HEARTBEAT_SECONDS
        if is_due or jobs != self._stored:
            write = partial(
                report_jobs, key=self._key, host=socket.gethostname(), pid=os.getpid(), troubles=troubles
            )
            database.write(write, patience=PATIENCE)
            self._stored, self._stored_at = jobs, database.stopwatch()

    def withdraw(self) -> None:
        """Remove the stored report, if that is possible at once. Otherwise the report expires by itself."""
        with suppress(EngineError), self._database.reconnecting_until(lambda: True):
            self.renew(())
