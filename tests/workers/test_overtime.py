"""When a supervisor ends the overtime of a process that is too large."""

from __future__ import annotations

import math
from multiprocessing import Pipe

from dura.workers import processes
from dura.workers.overtime import Overtime, OvertimeOver
from dura.workers.signals import SignalCounter
from dura.workers.supervision import Abandoned


def test_growth_is_measured_from_the_first_size():
    assert list(map(Overtime(0, 1000).has_grown, [5000, 5100, 4000, 5101])) == [False, False, False, True]


def test_an_overrun_call_ends_it_without_a_crash():
    slot, (ours, theirs) = processes.ProcessSlot(0, b""), Pipe()
    parent = processes._Parent(None, [], SignalCounter(), 10, 1000)
    parent._replaced.append(slot)
    with ours, theirs:
        slot.connection, slot.overtime = ours, Overtime(0, 1000)
        slot.abandoned = [Abandoned("film", "1", "convert", since=100)]
        parent._limit_overtime(109)
        assert (theirs.poll(), slot.kill_at) == (False, math.inf)
        parent._limit_overtime(110)
        assert (theirs.recv(), slot.kill_at) == (
            OvertimeOver(is_too_large=False),
            110 + processes._EXIT_SECONDS,
        )
