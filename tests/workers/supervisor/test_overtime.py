"""When a supervisor ends the overtime of a process that is too large."""

import math
from multiprocessing import Pipe

import pytest

from dura.workers.processes.stop_signals import SignalCounter
from dura.workers.processes.supervisor import Supervisor
from dura.workers.processes.supervisor_protocol import Abandoned, Health, Stop


@pytest.fixture
def in_overtime():
    """A replaced process, and a function that checks it at a time and a size, and returns its next message."""
    supervisor, (ours, theirs) = Supervisor(None, [b""], SignalCounter(), 10, 1000), Pipe()
    [child] = supervisor._children
    child.connection, child.replaced_at, child.has_overtime = ours, 0, True

    def check(now, size=5000):
        child.size = lambda: size
        supervisor._replace_unhealthy(now)
        return theirs.recv() if theirs.poll() else None

    with ours, theirs:
        yield child, check


def test_growth_is_measured_from_the_end_of_the_grace_period(in_overtime):
    _, check = in_overtime
    sizes = {8: 2000, 10: 5000, 12: 5100, 14: 4000, 16: 5101, 18: 9000}
    assert [check(*each) for each in sizes.items()] == [None] * 4 + [Stop(is_too_large=True), None]


def test_an_overrun_call_ends_it_without_a_crash(in_overtime):
    child, check = in_overtime
    child.health = Health((Abandoned("film", "1", "convert", since=100),))
    assert (check(108), child.kill_at) == (None, math.inf)
    assert check(110) == Stop(is_too_large=False)
    assert child.kill_at < math.inf
