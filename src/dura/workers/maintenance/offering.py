"""Lets a pool wake the tasks that have set messages aside, in case its code or that of another pool can read them."""

from __future__ import annotations

from collections.abc import Container
from functools import partial
from typing import Final

from dura.clock import seconds_between
from dura.engine import DurableEngine
from dura.store.core.backend import PATIENCE
from dura.store.operations.waits import offers
from dura.workers.maintenance.sweep import ROW_ERRORS, Sweep

_LOOK_SECONDS: Final = 5.0


class Offering:
    """Wakes such tasks for a pool that has just started, and runs tasks with these names. It only writes if there are any."""

    def __init__(self, engine: DurableEngine, names: Container[str]) -> None:
        self._database, self._names = engine.database, names
        self._cursor: offers.Cursor | None = None
        self._has_started = False
        self._looked_at: str | None = None
        self._sweep = Sweep()
        self._left: list[offers.Key] = []
        """The messages whose tasks could not be woken for the start of this pool."""

    def turn(self) -> None:
        """Do a batch of what is due; call it about once a second."""
        now = self._database.now()
        self.wake_for_start()
        if self._looked_at is not None and 0 <= seconds_between(self._looked_at, now) < _LOOK_SECONDS:
            return
        if again := self._left[: offers.BATCH]:
            self._left = self._left[offers.BATCH :] + self._wake(again, anew=True)
        if found := self._database.read(partial(offers.due, now=now, offset=self._sweep.offset)):
            self._sweep.offset += len(self._wake(found, anew=False))
        if len(found) < offers.BATCH:
            self._looked_at = now
            self._sweep.finish()

    def wake_for_start(self) -> bool:
        """Wake a batch of the tasks that had messages on offer when the pool started. Returns whether there may be more."""
        if not self._has_started:
            after = self._cursor or offers.Cursor(self._database.now())
            found, cursor = self._database.read(partial(offers.of_names, names=self._names, after=after))
            if found:
                self._left += self._wake(found, anew=True)
            self._cursor, self._has_started = cursor, cursor is None
        return not self._has_started

    def _wake(self, messages: list[offers.Key], *, anew: bool) -> list[offers.Key]:
        """Returns the messages that are left for later."""

        def wake(some: list[offers.Key]) -> list[offers.Key]:
            return self._database.write(partial(offers.wake, messages=some, anew=anew), patience=PATIENCE)

        try:
            return wake(messages)
        except ROW_ERRORS:
            return self._sweep.each_alone(messages, lambda message: not wake([message]))
