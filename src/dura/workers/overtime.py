"""Gives a process that is replaced for its memory use extra time after the grace period: its "overtime".

The process may use it to finish its running steps. The memory was often leaked by tasks that have already
ended, and an innocent long step would otherwise start over in each new process. Waiting does no harm as long
as the process does not grow. The supervisor ends the overtime (`processes.py`).
"""

from __future__ import annotations

from typing import Final, NamedTuple

MAX_OVERTIME_SECONDS: Final = 3600.0
"""Seconds after its replacement at which a process must end, unless the grace period is longer."""

_GROWTH: Final = 0.1
"""Growth allowed during overtime, as a fraction of the memory limit. A working step always allocates a little."""


class OvertimeOver(NamedTuple):
    """The supervisor's message that a process must stop waiting for its steps, and whether memory is the reason."""

    is_too_large: bool


class Overtime:
    """The supervisor's record of one replaced process's extra time to finish its steps.

    `begins` is the end of the grace period, by `time.monotonic`.
    """

    def __init__(self, begins: float, max_memory: int) -> None:
        self.begins = begins
        self._allowance = _GROWTH * max_memory
        self._first_size: int | None = None

    def has_grown(self, size: int) -> bool:
        """Whether `size`, in bytes, exceeds the size at the first call by more than the allowed growth."""
        if self._first_size is None:
            self._first_size = size
        return size > self._first_size + self._allowance
