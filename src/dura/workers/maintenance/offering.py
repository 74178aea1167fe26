"""Lets a pool wake the tasks that have set messages aside, in case its code or that of another pool can read them."""

from __future__ import annotations

from collections.abc import Container
from functools import partial
from typing import Final

from dura.clock import seconds_between
from dura.engine import DurableEngine
from dura.store.core.backend import PATIENCE
from dura.store.operations.waits import offers

_LOOK_SECONDS: Final = 5.0


class Offering:
    """Wakes such tasks for a pool that has just started, and runs tasks with these names. It only writes if there are any."""

    def __init__(self, engine: DurableEngine, names: Container[str]) -> None:
        self._database, self._names = engine.database, names
        self._cursor: offers.Cursor | None = None
        self._has_started = False
        self._looked_at: str | None = None

    def turn(self) -> None:
        """Do a batch of what is due; call it about once a second."""
        now = self._database.now()
        self.wake_for_start()
        if self._looked_at is not None and 0 <= seconds_between(self._looked_at, now) < _LOOK_SECONDS:
            return
        if found := self._database.read(partial(offers.due, now=now)):
            self._database.write(partial(offers.wake, messages=found), patience=PATIENCE)
        if len(found) < offers.BATCH:
            self._looked_at = now

    def wake_for_start(self) -> bool:
        """Wake a batch of the tasks that had messages on offer when the pool started. Returns whether there may be more."""
        if not self._has_started:
            after = self._cursor or offers.Cursor(self._database.now())
            found, cursor = self._database.read(partial(offers.of_names, names=self._names, after=after))
            if found:
                self._database.write(partial(offers.wake, messages=found, anew=True), patience=PATIENCE)
            self._cursor, self._has_started = cursor, cursor is None
        return not self._has_started
