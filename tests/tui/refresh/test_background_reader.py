"""The feed checks for commits cheaply, never reads twice at once, and its thread ends when it is told to."""

import threading
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from textual.message import Message

import dura_tui.background_reader
from dura.records import OpenFailures, Snapshot, StoreFile, Throughput, Want
from dura_tui.background_reader import Feed, NothingChanged, ReadFailed, SnapshotArrived, SparingReader
from support.processes.waiting import wait_until
from tui.support.harness import running, says

pytestmark = pytest.mark.sqlite

NOW = datetime(2026, 1, 1, tzinfo=UTC)
EMPTY = Snapshot(
    taken_at=NOW,
    file=StoreFile(path="x", origin="dura", size=0, wal_size=0, reading="live"),
    counts=(),
    counts_exact=True,
    ready=0,
    oldest_due=None,
)


@pytest.fixture(autouse=True)
def hurried_by_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """No read because a while has passed, however busy the machine is."""
    monkeypatch.setattr(dura_tui.background_reader, "FULL_READ_SECONDS", 3600.0)


class Scripted:
    """A source that counts, and does what the test says."""

    def __init__(self) -> None:
        self.reads: list[Want] = []
        self.looks = 0
        self.dirty = False
        self.closed = 0
        self.inside = 0
        self.hold: Callable[[], object] = lambda: None
        self.gives = EMPTY

    def snapshot(self, want: Want = Want()) -> Snapshot:  # noqa: B008
        self.inside += 1
        assert self.inside == 1, "two reads overlap"
        self.hold()
        self.reads.append(want)
        self.dirty = False
        self.inside -= 1
        return self.gives

    def changed(self) -> bool:
        self.looks += 1
        return self.dirty

    def close(self) -> None:
        self.closed += 1


def started(source: Scripted, refresh: float = 0.01) -> tuple[Feed, list[Message]]:
    posted: list[Message] = []
    feed = Feed(lambda: source, posted.append, refresh=refresh, clock=lambda: NOW)
    feed.start()
    return feed, posted


def test_a_quiet_store_is_looked_at_but_not_read() -> None:
    source = Scripted()
    feed, posted = started(source)
    wait_until(lambda: source.looks >= 5)
    feed.stop()
    wait_until(lambda: source.closed)
    assert len(source.reads) == 1
    assert isinstance(posted[0], SnapshotArrived)
    assert all(isinstance(message, NothingChanged) for message in posted[1:])
    assert source.closed == 1


def test_a_commit_another_want_and_a_request_are_each_read_at_once() -> None:
    source = Scripted()
    feed, _ = started(source, refresh=60)
    wait_until(lambda: len(source.reads) == 1)
    feed.want(Want(leases=5))
    wait_until(lambda: source.reads[-1] == Want(leases=5))
    feed.want(Want(leases=5))
    feed.read_now()
    wait_until(lambda: len(source.reads) == 3)
    feed.stop()
    source = Scripted()
    feed, _ = started(source)
    wait_until(lambda: source.looks)
    source.dirty = True
    wait_until(lambda: len(source.reads) == 2)
    feed.stop()


def test_expensive_parts_are_read_less_often_and_again_when_they_are_asked_for(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = [1000.0]
    spent = [0.0]
    monkeypatch.setattr("dura_tui.background_reader.monotonic", lambda: now[0])
    monkeypatch.setattr("dura_tui.background_reader.thread_time", lambda: spent[0])
    source, reader = Scripted(), SparingReader()
    source.hold = lambda: spent.append(spent.pop() + 0.2)
    want = Want(throughput=True, times=True, failure_groups="error", queues=True)
    light = Want(queues=True)
    numbers = Throughput(bucket_seconds=10, ends_at=NOW, completed=(1,), failed=(0,))
    asking = (
        OpenFailures(
            error_type="E",
            names=("order",),
            tasks=1,
            capped=False,
            first_at=NOW,
            latest_at=NOW,
            latest_error="E",
            alike=True,
        ),
    )
    source.gives = replace(EMPTY, throughput=numbers, asking=asking, truncated=("throughput",))
    assert reader.snapshot(source, want, all_of_it=False).throughput == numbers
    source.gives = replace(EMPTY, ready=7)
    now[0] += 5
    found = reader.snapshot(source, want, all_of_it=False)
    assert (found.ready, found.throughput, found.truncated) == (7, numbers, ("throughput",))
    assert found.asking == asking
    assert (reader.is_behind, reader.is_due) == (True, False)
    now[0] += 6
    assert reader.is_due
    reader.snapshot(source, want, all_of_it=False)
    reader.snapshot(source, want, all_of_it=True)
    reader.snapshot(source, want, all_of_it=True)
    reader.snapshot(source, replace(want, period="1h"), all_of_it=False)
    assert source.reads == [want, light, want, want, want, replace(want, period="1h")]
    assert not reader.is_behind


def test_a_slow_read_stretches_the_period_and_wants_meanwhile_become_one_read() -> None:
    source = Scripted()
    gate = threading.Event()
    source.hold = lambda: gate.wait(60)
    feed, _ = started(source)
    for count in range(1, 20):
        feed.want(Want(leases=count))
    gate.set()
    wait_until(lambda: source.reads and source.reads[-1] == Want(leases=19))
    feed.stop()
    assert len(source.reads) <= 3


def test_a_freeze_stops_the_looks_and_what_is_asked_for_is_still_read() -> None:
    source = Scripted()
    feed, _ = started(source)
    wait_until(lambda: source.looks)
    feed.freeze(True)
    feed.want(Want(leases=1))
    wait_until(lambda: source.reads[-1] == Want(leases=1))
    looks = source.looks
    feed.read_now()
    wait_until(lambda: len(source.reads) == 3)
    assert source.looks == looks
    feed.freeze(False)
    wait_until(lambda: source.looks > looks)
    feed.stop()


def test_a_source_that_cannot_be_opened_is_tried_again() -> None:
    tries: list[int] = []
    source = Scripted()
    posted: list[Message] = []

    def open_source() -> Scripted:
        tries.append(1)
        if len(tries) < 3:
            raise OSError("not\nyet")
        return source

    feed = Feed(open_source, posted.append, refresh=0.01, clock=lambda: NOW)
    feed.start()
    wait_until(lambda: source.reads)
    feed.stop()
    reasons = [message.reason for message in posted if isinstance(message, ReadFailed)]
    assert reasons == ["not\\nyet"] * 2


def test_only_requests_are_read_while_the_app_is_behind():
    source, checks = Scripted(), []

    def is_behind():
        checks.append(True)
        return True

    feed = Feed(
        lambda: source,
        lambda _: None,
        refresh=0.01,
        clock=lambda: NOW,
        always_reads=True,
        is_behind=is_behind,
    )
    feed.start()
    wait_until(lambda: len(checks) >= 5)
    assert len(source.reads) == 1
    feed.want(Want(leases=5))
    wait_until(lambda: len(source.reads) == 2)
    feed.read_now()
    wait_until(lambda: len(source.reads) == 3)
    feed.stop()


async def test_a_blocked_app_falls_behind_and_then_goes_on_without_a_key(path, engine, clock):
    async with running(path, clock) as pilot:
        await pilot.press("5")
        # This wait blocks the event loop, as a terminal that takes no output does.
        wait_until(pilot.app.store.feed._is_behind)
        engine.spawn_task(name="newest", params=None)
        await says(pilot, "newest")
