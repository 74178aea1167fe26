"""While a handler computes, its process claims less often, and returns to normal afterwards."""

import sys
import threading
from collections.abc import Iterator

import pytest

from dura.workers.capacity import GilBackoff, interpreter_is_busy
from support.processes.waiting import wait_until


class Clock:
    """Seconds that only the test moves."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock_of_seconds() -> Clock:
    return Clock()


def test_workers_of_a_busy_process_claim_one_at_a_time_with_pauses(clock_of_seconds: Clock) -> None:
    backoff = GilBackoff(clock=clock_of_seconds, is_busy=lambda interval: True)
    assert [backoff.may_claim() for _ in range(3)] == [True] * 3
    backoff.record_claim(0.1)
    assert not backoff.may_claim()
    pause = backoff.remaining()
    assert pause >= 0.1
    clock_of_seconds.now += pause
    assert [backoff.may_claim() for _ in range(3)] == [True, False, False]


def test_a_slow_claim_makes_no_pause_longer_than_the_longest(clock_of_seconds: Clock) -> None:
    backoff = GilBackoff(clock=clock_of_seconds, is_busy=lambda interval: True)
    backoff.record_claim(3600.0)
    clock_of_seconds.now += 2.0
    assert backoff.may_claim()


def test_a_claimer_that_never_comes_back_does_not_keep_the_others_for_long(clock_of_seconds: Clock) -> None:
    backoff = GilBackoff(clock=clock_of_seconds, is_busy=lambda interval: True)
    backoff.record_claim(0.1)
    clock_of_seconds.now += 3600.0
    assert [backoff.may_claim() for _ in range(2)] == [True, False]
    clock_of_seconds.now += 2.0
    assert backoff.may_claim()


def test_a_quick_claim_ends_the_standing_back(clock_of_seconds: Clock) -> None:
    backoff = GilBackoff(clock=clock_of_seconds, is_busy=lambda interval: True)
    backoff.record_claim(0.1)
    clock_of_seconds.now += 2.0
    assert backoff.may_claim()
    backoff.record_claim(sys.getswitchinterval())
    assert [backoff.may_claim() for _ in range(3)] == [True] * 3
    assert backoff.remaining() <= 0


def test_a_claim_that_a_slow_disk_kept_makes_nobody_stand_back(clock_of_seconds: Clock) -> None:
    backoff = GilBackoff(clock=clock_of_seconds, is_busy=lambda interval: False)
    backoff.record_claim(10.0)
    assert [backoff.may_claim() for _ in range(3)] == [True] * 3


@pytest.fixture
def computing() -> Iterator[None]:
    """Another thread that computes in Python without a pause."""
    ends = threading.Event()

    def compute() -> None:
        while not ends.is_set():
            pass

    thread = threading.Thread(target=compute)
    thread.start()
    yield
    ends.set()
    thread.join(60)


def test_an_interpreter_without_the_lock_is_never_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: False, raising=False)
    assert not interpreter_is_busy(0.0)


@pytest.mark.skipif(
    not getattr(sys, "_is_gil_enabled", lambda: True)(), reason="there is no interpreter lock"
)
@pytest.mark.usefixtures("computing")
def test_an_interpreter_is_busy_beside_a_thread_that_computes() -> None:
    wait_until(lambda: interpreter_is_busy(sys.getswitchinterval()))


def test_an_interpreter_is_not_busy_by_threads_that_wait() -> None:
    ends = threading.Event()
    thread = threading.Thread(target=ends.wait)
    thread.start()
    wait_until(lambda: not interpreter_is_busy(sys.getswitchinterval()))
    ends.set()
    thread.join(60)
