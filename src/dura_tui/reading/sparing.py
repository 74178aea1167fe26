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
"""The share of a processor's time that may be spent on expensive reads. With a million tasks, 190,000 of them failed, one takes 0.13 s; 0.3
s while 10,000 tasks a second end."""

_LONGEST_SECONDS: Final = 15.0
"""The maximum age of the expensive parts, in seconds."""

_EXPENSIVE: Final = ("throughput", "times", "failure_groups", "open_failures", "older_failures", "asking")
"""The parts that take longer the more tasks have ended lately: numbers, and groups of failures."""


class SparingReader:
    """Takes snapshots in which the expensive parts may be some seconds older than the rest."""

    def __init__(self) -> None:
        self.is_behind = False
        """Whether the latest snapshot has such parts."""
        self._full: tuple[Want, Snapshot] | None = None
        """The latest snapshot that is complete."""
        self._due_at = 0.0
        """When everything may be read again."""

    @property
    def is_due(self) -> bool:
        """Whether expensive parts are old and may be read now."""
        return self.is_behind and monotonic() >= self._due_at

    def snapshot(self, source: Source, want: Want, *, all_of_it: bool) -> Snapshot:
        """Read from the store. `all_of_it` reads everything, as does a request that differs from the last one."""
        before = self._full
        if all_of_it or before is None or before[0] != want or monotonic() >= self._due_at:
            began = thread_time()
            found = source.snapshot(want)
            cost = thread_time() - began
            rest = min(cost / _PART_OF_TIME, _LONGEST_SECONDS) if cost > _CHEAP_SECONDS else 0.0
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
