"""Decides whether a database lock has blocked writes for too long.

Neither SQLite nor PostgreSQL says when a lock was taken. So a lock is reported once the monitor has seen it
for a long time, or for a few seconds if the store suggests that the lock is old.
"""

from dataclasses import replace
from time import monotonic
from typing import Final

from dura.records import WriteFault
from dura.records.monitor import write_faults

CONFIRM_SECONDS: Final = 6.0
"""Seconds for which the monitor must see a lock that seems old before it confirms the fault."""

_HIDDEN_AGE: Final = 3_600.0
"""The age that is assumed if a server does not show when another user's transaction began."""


class LockWatch:
    """Tracks how long the same write lock has been seen, from one monitor snapshot to the next."""

    def __init__(self) -> None:
        self._since = 0.0

    def judge(self, lock: WriteFault, *, is_same: bool) -> WriteFault | None:
        """Return a confirmed or suspected fault if the lock has been held for too long, and otherwise None.

        Args:
            lock: The lock. Its `seconds` are the longest that it can have been held, or None if unknown.
            is_same: Whether the same transaction held the lock at the previous call.
        """
        now, long = monotonic(), write_faults.LONG_LOCK_SECONDS
        if not is_same:
            self._since = now
        seen = now - self._since
        if seen >= long:
            return replace(lock, seconds=max(lock.seconds or 0.0, seen))
        if (_HIDDEN_AGE if lock.seconds is None else lock.seconds) >= long:
            return replace(lock, confirmed=seen >= CONFIRM_SECONDS)
        return None
