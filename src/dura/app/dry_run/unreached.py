"""Tracks which calls in a task's stored history the replayed function has not reached yet.

A dry run needs this set at every call. It is updated incrementally, so that the cost per call does not grow
with the length of the history.
"""

from __future__ import annotations

from collections.abc import KeysView, ValuesView
from contextlib import suppress
from itertools import islice

from dura.app.replay.state import Replay
from dura.base.locks import Lock


class Unreached:
    """The names of the recorded calls that a replay has not reached yet; see `Replay.has_reached`."""

    def __init__(self, recorded: set[str]) -> None:
        self.names = recorded
        self._seen = 0, 0, 0
        """How many entries of the replay's `calls`, `first_names` and `delivered` have been processed."""
        self._lock = Lock()
        """Serializes updates, because the task's function may make calls on several threads."""

    def update(self, replay: Replay) -> None:
        """Remove from `names` the calls that the function has reached since the last update.

        In a task that is being undone, registering an undo step counts as reaching that step.
        """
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
    """Return the entries of a dict view that come after the first `seen` entries.

    Return all entries if the dict was cleared, or if another thread adds an entry during the read.
    """
    size = len(names)
    with suppress(RuntimeError):
        added = list(islice(reversed(names), max(size - seen, 0)))  # type: ignore[call-overload]
        if len(names) == size >= seen:
            return added
    return list(names)
