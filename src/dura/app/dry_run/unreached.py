"""Keeps the recorded calls that a function has not come to, at a cost per call that does not grow with the history."""

from __future__ import annotations

from collections.abc import KeysView, ValuesView
from contextlib import suppress
from itertools import islice

from dura.app.replay.state import Replay
from dura.locks import Lock


class Unreached:
    """Strikes out the names that a replay has reached; see `Replay.has_reached`."""

    def __init__(self, recorded: set[str]) -> None:
        self.names = recorded
        self._seen = 0, 0, 0
        """How many of the replay's calls, first names and deliveries are struck out."""
        self._lock = Lock()
        """The function may make calls on several threads."""

    def update(self, replay: Replay) -> None:
        """Look at what the function has done since the last update. In a task that is undone, registering a step reaches it."""
        with self._lock:
            self._strike_out(replay)

    def _strike_out(self, replay: Replay) -> None:
        calls, first_names, delivered = replay.calls, replay.first_names, replay.delivered
        seen, self._seen = self._seen, (len(calls), len(first_names), len(delivered))
        self.names.difference_update(_added(first_names, seen[1]), _added(delivered, seen[2]))
        for name in self.names.intersection(calls[seen[0] :]):
            if replay.has_asked(name) and (replay.ending is not None or replay.has_reached(name)):
                self.names.discard(name)


def _added(names: KeysView[str] | ValuesView[str], seen: int) -> list[str]:
    """The entries of a dict after the first `seen`; all of them if it was cleared, or if another thread adds one meanwhile."""
    size = len(names)
    with suppress(RuntimeError):
        added = list(islice(reversed(names), max(size - seen, 0)))  # type: ignore[call-overload]
        if len(names) == size >= seen:
            return added
    return list(names)
