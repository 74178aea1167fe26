"""How often a watcher looks for commits: often while an answer is likely, and then with backoff.

A caller's answer is the end of its task, and an idle pool's is its next run. An answer probably takes as long as the last one did.
So the pause is a fraction of that time, or of the present wait if that is longer. Slow answers cause no additional looks.
"""

from __future__ import annotations

import math
from contextlib import suppress
from time import monotonic
from typing import Final

from dura.locks import Lock

_SHORTEST_PAUSE: Final = 0.001
_FRACTION: Final = 1 / 8


class Pace:
    """Shortens the pauses of one watcher. Any thread may report to it: a race changes only the length of some pauses."""

    def __init__(self, pause_per_task: float = 0.0) -> None:
        self.tasks = 0
        """How many tasks one look serves. Each after the first adds `pause_per_task` seconds to the shortest pause."""
        self._pause_per_task = pause_per_task
        self._since = -math.inf
        self._is_expecting = False
        self._last_wait = 0.0
        self._woken = Lock()
        """Released when a pause may have become shorter."""

    def expect(self) -> None:
        """Note that a wait begins. The backoff starts again only if another wait has ended since its last start."""
        if not self._is_expecting:
            self._since, self._is_expecting = monotonic(), True
            with suppress(RuntimeError):  # It is released already.
                self._woken.release()

    def note_end(self, seconds: float, *, answered: bool) -> None:
        """Note that a wait has ended after `seconds`. Waits without an answer add up, so a caller that polls backs off too."""
        self._last_wait = seconds if answered else self._last_wait + seconds
        self._is_expecting = False

    def rest(self) -> None:
        """Note that the only wait has its answer. The usual pauses return, and `tasks` starts again at zero."""
        if self._is_expecting:
            self.note_end(_seconds_since(self._since), answered=True)
            self._since, self.tasks = -math.inf, 0

    def pause(self, usual: float, shortest: float = _SHORTEST_PAUSE) -> float:
        """Return the seconds between two looks, which are at most `usual`."""
        wait = max(self._last_wait, _seconds_since(self._since))
        return min(usual, max(wait * _FRACTION, (self.tasks - 1) * self._pause_per_task, shortest))

    def sleep(self, usual: float, shortest: float = _SHORTEST_PAUSE) -> None:
        """Sleep for one pause. A wait that begins meanwhile can shorten it."""
        began = monotonic()
        while self._woken.acquire(timeout=max(self.pause(usual, shortest) - _seconds_since(began), 0)):
            pass


def _seconds_since(moment: float) -> float:
    # An application's test that freezes time can make this clock jump back.
    return abs(monotonic() - moment)
