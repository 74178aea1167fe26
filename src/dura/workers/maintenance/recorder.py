"""A periodic job that records the statistics of each task name once a minute.

Every pool runs it, and whichever comes first writes that minute's rows.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from dura.base.clock import seconds_between
from dura.db.backend import PATIENCE
from dura.engine import DurableEngine
from dura.errors import StoreBusy
from dura.store.recording import record

_RETRY_SECONDS: Final = 5.0


class Recorder:
    """Records a store's per-minute statistics and the symptoms that they show. The pool does not depend on it."""

    def __init__(self, engine: DurableEngine) -> None:
        self._database = engine.database
        self._looked_at: str | None = None
        self._pause, self._idle_until = 0.0, ""

    def turn(self) -> None:
        """Record the statistics if a minute has passed by the engine's clock. Call this about once a second."""
        database, now = self._database, self._database.now()
        if self._looked_at is not None and 0 <= seconds_between(self._looked_at, now) < self._pause:
            return
        pause = _RETRY_SECONDS
        # If the store is locked, wait `_RETRY_SECONDS`: the reads are too costly to repeat every second.
        with suppress(StoreBusy):
            pause, self._idle_until = record(database, PATIENCE, idle_until=self._idle_until)
        self._looked_at, self._pause = now, pause
