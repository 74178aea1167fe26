"""Adapts how often a watcher polls for commits: often while an answer is likely, then with backoff.

The "answer" is what the waiter wants: for a caller the end of its task, and for an idle pool its next run. An
answer probably takes as long as the last one did. The polling interval is therefore a fraction of that time,
or of the current wait if that is longer. Slow answers cause no additional polls.
"""

import math
from contextlib import suppress
from time import monotonic
from typing import Final

from dura.base.runtime.locks import Lock

_SHORTEST_PAUSE: Final = 0.001
_FRACTION: Final = 1 / 8


class Pace:
    """The adaptive polling interval of one watcher.

    Any thread may report to it without a lock, since a race only changes the length of some intervals.
    """

    def __init__(self, pause_per_task: float = 0.0) -> None:
        self.tasks = 0
        """Number of tasks that one poll checks. Each extra task adds `pause_per_task` to the minimum interval."""
        self._pause_per_task = pause_per_task
        self._since = -math.inf
        self._is_expecting = False
        self._last_wait = 0.0
        self._woken = Lock()
        """Released to wake `sleep` when the polling interval may have become shorter."""

    def expect(self) -> None:
        """Record the start of a wait, and restart the backoff if another wait has ended since its last restart."""
        if not self._is_expecting:
            self._since, self._is_expecting = monotonic(), True
            with suppress(RuntimeError):  # The lock may be released already.
                self._woken.release()

    def note_end(self, seconds: float, *, answered: bool) -> None:
        """Record that a wait ended after `seconds`. Unanswered waits add up, so a polling caller backs off too."""
        self._last_wait = seconds if answered else self._last_wait + seconds
        self._is_expecting = False

    def rest(self) -> None:
        """Record that the only wait was answered. This restores the usual interval and resets `tasks` to zero."""
        if self._is_expecting:
            self.note_end(_seconds_since(self._since), answered=True)
            self._since, self.tasks = -math.inf, 0

    def pause(self, usual: float, shortest: float = _SHORTEST_PAUSE) -> float:
        """Return the current polling interval in seconds, which is at most `usual`."""
        wait = max(self._last_wait, _seconds_since(self._since))
        return min(usual, max(wait * _FRACTION, (self.tasks - 1) * self._pause_per_task, shortest))

    def sleep(self, usual: float, shortest: float = _SHORTEST_PAUSE, *, passed: float = 0.0) -> None:
        """Sleep for one polling interval, of which `passed` seconds are over. `expect` can shorten the sleep."""
        began = monotonic() - passed
        while self._woken.acquire(timeout=max(self.pause(usual, shortest) - _seconds_since(began), 0)):
            pass


def _seconds_since(moment: float) -> float:
    # An application's test that freezes time can make this clock jump back.
    return abs(monotonic() - moment)
