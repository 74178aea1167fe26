"""Counts the jobs that a pool runs, and measures their rate."""

import itertools
import threading
import time
from dataclasses import dataclass
from typing import Any

from benchmarks.adapters import Step
from benchmarks.watching import Watch

_PATIENCE = 60.0
"""Seconds to wait for the first job."""

_LEAST = 20
"""The fewest jobs to compute a rate from."""

_LONGEST = 10
"""How many times longer than planned to wait for them."""


@dataclass(frozen=True)
class Window:
    """The jobs in a period."""

    jobs: int
    seconds: float
    cpu: float
    """Seconds of processor time that the process used meanwhile."""
    ended_at: float
    """By `perf_counter`."""
    all_jobs: int
    """The jobs until then, including those before the period."""

    @property
    def rate(self) -> float:
        """Jobs per second."""
        return self.jobs / self.seconds if self.seconds > 0 else 0.0

    def metrics(self, started_at: float) -> dict[str, float]:
        """The figures of a pool that was started at this time. Only `rate with start` includes its first jobs."""
        with_start = self.all_jobs / (self.ended_at - started_at)
        return {"rate": self.rate, "rate with start": with_start, "cpu": self.cpu / self.jobs}


class Tally:
    """Counts calls of its `job`, from any thread.

    Args:
        watch: Reads the durability on the thread of the first job.
        expected: How many jobs there are; the period ends with the last one.
        steps: How many steps each job has.
        result: What each job returns. huey stores no result if it is None.
    """

    def __init__(self, watch: Watch, expected: int, *, steps: int = 0, result: int | None = None) -> None:
        self.latest = 0
        self._result = result
        self._watch = watch
        self._expected = expected
        self._names = [f"step {number}" for number in range(steps)]
        self._numbers = itertools.count(1)
        self._first, self._last = threading.Event(), threading.Event()
        self.ended_at = 0.0

    def job(self, params: Any, step: Step) -> int | None:
        """What each handler runs."""
        for name in self._names:
            step(name, _nothing)
        number = next(self._numbers)
        self.latest = number
        if number == 1:
            self._watch.read_back(mine=True)
            self._first.set()
        if number == self._expected:
            self.ended_at = time.perf_counter()
            self._last.set()
        return self._result

    def wait_for_first(self) -> None:
        """Wait until a job has run.

        Raises:
            TimeoutError: None has, for a minute.
        """
        if not self._first.wait(_PATIENCE):
            raise TimeoutError(f"no job ran within {_PATIENCE:.0f} s")

    def wait_for_all(self, seconds: float) -> bool:
        """Wait until all jobs have run, for at most so many seconds. Returns whether they have."""
        return self._last.wait(seconds)

    def window(self, seconds: float) -> Window:
        """Count for so many seconds, after a tenth of that time to warm up. Ends early if there are no more jobs, and lasts
        up to ten times as long if there are very few."""
        self.wait_for_first()
        self._last.wait(seconds / 10)
        began, before, cpu = time.perf_counter(), self.latest, time.process_time()
        ran_out = self._last.wait(seconds)
        while (
            not ran_out and self.latest - before < _LEAST and time.perf_counter() - began < _LONGEST * seconds
        ):
            ran_out = self._last.wait(seconds / 10)
        after, ended, cpu = self.latest, time.perf_counter(), time.process_time() - cpu
        if ran_out:
            after, ended = self._expected, self.ended_at
        if ended <= began or after - before < 2:
            raise RuntimeError(f"only {after - before} jobs ran: fill the store with more")
        return Window(after - before, ended - began, cpu, ended, after)


def _nothing() -> int:
    return 1
