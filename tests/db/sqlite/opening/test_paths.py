"""Paths as each system writes them, and the times that its file systems keep."""

import os
import sys
import time
from pathlib import Path

import pytest

from dura import DurableEngine
from dura.base.store_address import read_address, short_name
from dura.base.system.files.files import file_uri
from dura.base.system.processes.memory import usable_memory
from dura.db.sqlite.file_changes import store_files
from dura.monitor import Monitor

pytestmark = pytest.mark.windows

on_windows = pytest.mark.skipif(sys.platform != "win32", reason="drives, shares and modes of Windows")


@pytest.mark.parametrize("form", ["path", "URI", "SQLAlchemy", "two slashes"])
def test_a_store_is_found_in_a_folder_whose_name_has_the_signs_of_a_uri(tmp_path: Path, form: str) -> None:
    path = tmp_path / "Zoë's #1 100%25 a=b@c" / "shop.db"
    path.parent.mkdir()
    address = {
        "path": str(path),
        "URI": path.as_uri(),
        "SQLAlchemy": f"sqlite:///{path}",
        "two slashes": f"\\\\?\\{path}" if sys.platform == "win32" else f"/{path}",
    }[form]
    engine = DurableEngine(address)
    engine.spawn_task(name="job", params=None)
    assert short_name(engine.db_path) == "shop.db"
    engine.close()
    with Monitor(address) as monitor:
        assert monitor.snapshot() is not None
    assert [each for each in tmp_path.rglob("*") if each.is_file()] == [path]


@on_windows
def test_drives_and_shares_are_written_as_sqlite_reads_them() -> None:
    assert file_uri(r"C:\My data\shop.db") == "file:///C%3A/My%20data/shop.db"
    assert file_uri(r"\\server\share\shop.db") == "file:////server/share/shop.db"
    assert read_address(r"C:\ann@work/shop.db", pytest.fail) == r"C:\ann@work/shop.db"


@on_windows
def test_a_mode_is_reported_to_have_no_effect(path: Path, caplog: pytest.LogCaptureFixture) -> None:
    DurableEngine(path, mode=0o600).close()
    assert "mode=0o600 has no effect on Windows" in caplog.text


@pytest.mark.parametrize(
    ("written", "fresh"), [(1_000_000_000, True), (1_000_000_100, False), (0, False)], ids=str
)
def test_a_time_in_whole_seconds_proves_nothing_for_two_seconds(
    path: Path, monkeypatch: pytest.MonkeyPatch, written: int, fresh: bool
) -> None:
    start = 1_700_000_000 * 10**9
    path.touch()
    os.utime(path, ns=(start + written, start + written))
    monkeypatch.setattr(time, "time_ns", lambda: start + 2_900_000_000)
    assert store_files(str(path)).fresh == fresh


def test_the_usable_memory_is_known() -> None:
    assert 2**26 < usable_memory() < 2**46
