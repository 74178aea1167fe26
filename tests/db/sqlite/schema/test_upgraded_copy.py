"""The monitor reads a file of an older format from a private copy, which follows the file."""

import shutil
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from dura.db.sqlite import monitor_reader
from dura.db.sqlite.schema import upgraded_copy
from dura.errors import StoreError
from dura.monitor import Monitor
from dura.monitor.store_summary import file
from dura_tui.actions.writer import Operator
from releases.stores.dumps import restore
from support.stores.clocks import ManualClock
from support.stores.old_store import RELEASE_1_3_0
from support.stores.stores import plain

TOTAL = 29


@pytest.fixture
def old(tmp_path: Path) -> Path:
    return Path(shutil.copy(RELEASE_1_3_0, tmp_path / "old.db"))


@pytest.fixture
def monitor(old: Path, clock: ManualClock) -> Iterator[Monitor]:
    with Monitor(old, clock=clock) as monitor:
        yield monitor


@pytest.fixture
def elapsed(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The reader's monotonic time, by which every copy takes a second."""
    now, upgrade = [0.0], upgraded_copy.PrivateCopy.upgrade

    def slow_upgrade(copy: upgraded_copy.PrivateCopy) -> None:
        upgrade(copy)
        now[0] += 1

    monkeypatch.setattr(monitor_reader, "monotonic", lambda: now[0])
    monkeypatch.setattr(upgraded_copy.PrivateCopy, "upgrade", slow_upgrade)
    return now


def total(monitor: Monitor) -> int:
    return sum(monitor.snapshot().totals().values())


def test_the_copy_is_renewed_with_a_tenth_of_the_time_and_shows_its_own_moment(
    old: Path, monitor: Monitor, clock: ManualClock, elapsed: list[float]
) -> None:
    with plain(old) as writer:
        assert writer.execute("SELECT count(*) FROM tasks").fetchone() == (TOTAL,)
        assert total(monitor) == TOTAL
        elapsed[0] = 100
        clock.advance(100)
        assert not monitor.changed()
        assert (monitor.snapshot().taken_at, elapsed) == (clock(), [100]), (
            "an unchanged file is not copied again"
        )
        writer.execute("DELETE FROM tasks WHERE idempotency_key = 'completed-2'")
        assert (total(monitor), elapsed) == (TOTAL - 1, [101])

        writer.execute("DELETE FROM tasks WHERE idempotency_key = 'failed-thrice'")
        elapsed[0] = 109
        clock.advance(9)
        assert total(monitor) == TOTAL - 1
        assert monitor.snapshot().taken_at == clock() - timedelta(seconds=9)
        assert not monitor.changed()
        elapsed[0] = 110
        assert monitor.changed()
        assert (total(monitor), monitor.snapshot().taken_at) == (TOTAL - 2, clock())


def test_the_monitor_says_so_and_leaves_no_file(
    old: Path, monitor: Monitor, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(upgraded_copy, "_MAX_SILENT_BYTES", 1)
    assert "private copy" in str(file(monitor.snapshot()))
    assert "Please wait" in caplog.text
    assert [each.name for each in old.parent.iterdir()] == [old.name]


@pytest.mark.parametrize("release", ["2.13.0", "3.0.0"])
def test_a_file_of_an_earlier_release_is_unchanged_and_read_only(tmp_path: Path, release: str) -> None:
    restore(f"store-{release}", path := tmp_path / "old.db")
    before, operator = path.read_bytes(), Operator(str(path))
    with Monitor(path) as monitor:
        operator.snapshot = monitor.snapshot()
    assert operator.snapshot.counts
    assert f"dura {release[0]}.x: actions need `dura upgrade`" in str(file(operator.snapshot))
    assert "dura upgrade" in str(operator.why_read_only)
    assert (list(tmp_path.iterdir()), path.read_bytes()) == ([path], before)


def test_a_copy_that_would_fill_its_disk_is_refused(
    monitor: Monitor, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as full:
        full.setattr(upgraded_copy, "usable_bytes", lambda folder: 1_000)
        with pytest.raises(StoreError, match=r"older format.*it needs.*Set TMPDIR"):
            monitor.snapshot()
    assert total(monitor) == TOTAL
