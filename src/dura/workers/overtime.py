"""The time after the grace in which a process that is too large may finish its steps.

The memory has often been leaked by tasks that have ended, and a long step beside them would start over in each new process. Waiting for
it does no harm while the process keeps its size. The supervisor ends the overtime (`processes.py`).
"""

from __future__ import annotations

from typing import Final, NamedTuple

LONGEST_SECONDS: Final = 3600.0
"""How long after its replacement the process ends in any case, unless the grace is longer."""

_GROWTH: Final = 0.1
"""By which part of the limit it may grow. A step that works allocates a little all the time."""


class OvertimeOver(NamedTuple):
    """Tells a process not to wait for its steps any more, and whether its memory is the reason."""

    is_too_large: bool


class Overtime:
    """That of one process, as its supervisor sees it. It `begins` at the end of the grace, by `time.monotonic`."""

    def __init__(self, begins: float, max_memory: int) -> None:
        self.begins = begins
        self._allowance = _GROWTH * max_memory
        self._first_size: int | None = None

    def has_grown(self, size: int) -> bool:
        """Whether the process has too many bytes more than at the first call."""
        if self._first_size is None:
            self._first_size = size
        return size > self._first_size + self._allowance
