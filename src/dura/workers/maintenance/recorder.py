"""Records the history of each task name, once a minute. Every pool has a recorder; the first that comes writes the minute."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from dura.clock import seconds_between
from dura.engine import DurableEngine
from dura.errors import StoreBusy
from dura.store.core.backend import PATIENCE
from dura.store.recording import record

_RETRY_SECONDS: Final = 5.0


class Recorder:
    """Keeps the series of a store, and the symptoms that they show. The pool never depends on it."""

    def __init__(self, engine: DurableEngine) -> None:
        self._database = engine.database
        self._looked_at: str | None = None
        self._pause, self._idle_until = 0.0, ""

    def turn(self) -> None:
        """Record, if a minute has passed by the engine's clock; call it about once a second."""
        database, now = self._database, self._database.now()
        if self._looked_at is not None and 0 <= seconds_between(self._looked_at, now) < self._pause:
            return
        pause = _RETRY_SECONDS
        with suppress(StoreBusy):  # Its reads are too costly to repeat every second.
            pause, self._idle_until = record(database, PATIENCE, idle_until=self._idle_until)
        self._looked_at, self._pause = now, pause
