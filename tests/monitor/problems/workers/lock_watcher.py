"""A monitor that watches how long the write lock is held."""

from contextlib import closing

import pytest

from dura import Monitor
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want


class Watcher:
    """A monitor whose stopwatch only the test moves."""

    def __init__(self, path, clock, monkeypatch):
        self.monitor, self.elapsed = Monitor(path, clock=clock), 0.0
        monkeypatch.setattr("dura.db.concurrency.lock_timeout.monotonic", lambda: self.elapsed)
        monkeypatch.setattr("dura.cli.open_and_print.sleep", self.wait)

    def wait(self, seconds):
        self.elapsed += seconds

    def problems(self, after=0.0):
        self.wait(after)
        snapshot = self.monitor.snapshot(with_verdict(Want()))
        return [each for each in problems(snapshot, snapshot.taken_at) if each.kind == "write_lock"]

    def close(self):
        self.monitor.close()


LONG = 100_000
"""Beyond the limit that all tests run with."""


@pytest.fixture
def watcher(engine, path, clock, monkeypatch):
    engine.set_state(namespace="shop", key="open", value=True)
    with closing(Watcher(path, clock, monkeypatch)) as watcher:
        yield watcher
