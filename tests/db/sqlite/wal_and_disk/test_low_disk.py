"""A file's disk is nearly full when little is free, both in bytes and as a share."""

from dataclasses import replace

import pytest

from dura import DurableEngine
from dura.db.sqlite.guards import disk_space
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems
from dura.monitor.problems.problem import Kind, Severity
from dura.records import Snapshot, Want, WriteFault
from support.stores.pools import seen

MB, GB = 10**6, 10**9


def look(engine: DurableEngine, monkeypatch: pytest.MonkeyPatch, size: int, free: int) -> Snapshot:
    # Only root could mount a disk of a chosen size.
    monkeypatch.setattr(disk_space, "room", lambda _: (free, size))
    return seen(engine, Want(holdups=True))


def test_a_nearly_full_disk_is_a_warning_until_writes_fail(
    engine: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = look(engine, monkeypatch, 20 * GB, 800 * MB)
    [found] = problems(snapshot, snapshot.taken_at)
    assert (found.kind, found.severity) == (Kind.LOW_DISK, Severity.WARNING)
    assert plain(found.text) == "the store's disk is nearly full: 800 MB of 20 GB are free"
    full = replace(snapshot, write_faults=(WriteFault(cause="full", pid=7),))
    assert [each.kind for each in problems(full, full.taken_at)] == [Kind.WRITE_LOCK]


@pytest.mark.parametrize(
    ("size", "free"), [(4_000 * GB, 3 * GB), (8 * GB, 800 * MB), (64 * MB, 50 * MB), (0, 0)]
)
def test_a_large_disk_with_gigabytes_and_a_small_one_with_room_are_not_low(
    engine: DurableEngine, monkeypatch: pytest.MonkeyPatch, size: int, free: int
) -> None:
    assert look(engine, monkeypatch, size, free).low_disk is None


def test_a_read_only_disk_is_not_low(engine: DurableEngine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_space, "is_mounted_read_only", lambda _: True)
    assert look(engine, monkeypatch, GB, 0).low_disk is None
