"""A periodic job that wakes tasks so that changed code can retry messages which they could not read.

A task sets a message aside if it does not have the expected type. The message is then "on offer": a pool with
newer code may still receive it.
"""

from __future__ import annotations

from collections.abc import Container
from functools import partial
from typing import Final

from dura.base.clock import seconds_between
from dura.db.backend import PATIENCE
from dura.engine import DurableEngine
from dura.store import messages
from dura.workers.maintenance.sweep import ROW_ERRORS, Sweep

_CHECK_SECONDS: Final = 5.0


class Offering:
    """Wakes the tasks that have unreadable messages set aside, at the pool's start and when a retry is due.

    At the start, only tasks named in `names` are woken. Nothing is written if there are no such tasks.
    """

    def __init__(self, engine: DurableEngine, names: Container[str]) -> None:
        self._database, self._names = engine.database, names
        self._cursor: messages.Cursor | None = None
        self._has_started = False
        self._looked_at: str | None = None
        self._sweep = Sweep()
        self._left: list[messages.Key] = []
        """Messages whose tasks could not be woken when this pool started, and are tried again later."""

    def turn(self) -> None:
        """Wake one batch of the tasks whose set-aside messages are due for a retry. Call this about once a second."""
        now = self._database.now()
        self.wake_for_start()
        if self._looked_at is not None and 0 <= seconds_between(self._looked_at, now) < _CHECK_SECONDS:
            return
        if again := self._left[: messages.OFFER_BATCH]:
            self._left = self._left[messages.OFFER_BATCH :] + self._wake(again, anew=True)
        if found := self._database.read(partial(messages.due_offers, now=now, offset=self._sweep.offset)):
            self._sweep.offset += len(self._wake(found, anew=False))
        if len(found) < messages.OFFER_BATCH:
            self._looked_at = now
            self._sweep.finish()

    def wake_for_start(self) -> bool:
        """Wake a batch of the tasks that had messages set aside when the pool started.

        Return whether more may remain.
        """
        if not self._has_started:
            after = self._cursor or messages.Cursor(self._database.now())
            found, cursor = self._database.read(
                partial(messages.offers_of_names, names=self._names, after=after)
            )
            if found:
                self._left += self._wake(found, anew=True)
            self._cursor, self._has_started = cursor, cursor is None
        return not self._has_started

    def _wake(self, keys: list[messages.Key], *, anew: bool) -> list[messages.Key]:
        """Wake the tasks of these messages, and return the messages whose tasks could not be woken now."""

        def wake(some: list[messages.Key]) -> list[messages.Key]:
            return self._database.write(
                partial(messages.wake_for_offers, messages=some, anew=anew), patience=PATIENCE
            )

        try:
            return wake(keys)
        except ROW_ERRORS:
            return self._sweep.each_alone(keys, lambda message: not wake([message]))
