"""Reads the expensive parts of a large store less often, so that watching it takes little processor time."""

from __future__ import annotations

from dataclasses import replace
from time import monotonic, thread_time
from typing import Final

from dura.records import Snapshot, Want
from dura_tui.reading.preload import Source

_CHEAP_SECONDS: Final = 0.02
"""Below this processor time, in seconds, a read always includes everything."""

_PART_OF_TIME: Final = 0.02
"""The fraction of one processor's time that may be spent on expensive reads.

With a million tasks, 190,000 of them failed, such a read takes 0.13 s. It takes 0.3 s while 10,000 tasks end
per second.
"""

_MAX_AGE_SECONDS: Final = 15.0
"""The maximum age of the expensive parts, in seconds."""

_EXPENSIVE: Final = ("throughput", "times", "failure_groups", "open_failures", "older_failures", "asking")
"""The snapshot fields whose cost grows with the number of recently ended tasks."""


class SparingReader:
    """Takes snapshots in which the expensive parts may be some seconds older than the rest."""

    def __init__(self) -> None:
        self.is_behind = False
        """Whether the latest snapshot reuses the expensive parts of an older one."""
        self._full: tuple[Want, Snapshot] | None = None
        """The latest snapshot in which every part was freshly read, with the request that it answers."""
        self._due_at = 0.0
        """The monotonic time from which the expensive parts may be read again."""

    @property
    def is_due(self) -> bool:
        """Whether expensive parts are old and may be read now."""
        return self.is_behind and monotonic() >= self._due_at

    def snapshot(self, source: Source, want: Want, *, all_of_it: bool) -> Snapshot:
        """Return a snapshot, reusing the expensive parts of an earlier one if they were read recently.

        Everything is read afresh if `all_of_it` is set, or if `want` differs from the previous request.
        """
        before = self._full
        if all_of_it or before is None or before[0] != want or monotonic() >= self._due_at:
            began = thread_time()
            found = source.snapshot(want)
            cost = thread_time() - began
            rest = min(cost / _PART_OF_TIME, _MAX_AGE_SECONDS) if cost > _CHEAP_SECONDS else 0.0
            self._due_at = monotonic() + rest
            self._full, self.is_behind = (want, found), False
            return found
        older = before[1]
        found = source.snapshot(
            replace(want, throughput=False, times=False, failure_groups=None, open_failures=False)
        )
        self.is_behind = True
        missing = tuple(part for part in older.truncated if part in _EXPENSIVE)
        return replace(
            found,
            throughput=older.throughput,
            times=older.times,
            failure_groups=older.failure_groups,
            open_failures=older.open_failures,
            older_failures=older.older_failures,
            asking=older.asking,
            truncated=(*found.truncated, *missing),
            hidden=found.hidden or older.hidden,
        )
