"""Opening new and old stores, by many processes at once, and the errors for paths that cannot be a store."""

import multiprocessing
import os
import shutil
import sqlite3
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from db.sqlite.opening.openers import open_at
from dura import (
    DurableEngine,
    InvalidValue,
    NotADuraStore,
    StoreError,
    StoreNotFound,
    StoreTooNew,
)
from dura.db.tables import catalog
from dura.db.tables.schema_version import VERSION
from dura.monitor import Monitor
from support.stores.claims import started
from support.stores.sidecars import files_in
from support.stores.stores import plain, rows

pytestmark = pytest.mark.core


def refused(path: Path | str, kind: type[StoreError] = StoreError, **options: Any) -> StoreError:
    with pytest.raises(kind) as error:
        DurableEngine(path, **options)
    assert error.value.path == str(path)
    assert str(path) in str(error.value) or not str(path)
    return error.value


def test_a_new_store_is_ours_by_number_and_gives_freed_pages_back(path: Path) -> None:
    DurableEngine(path).close()
    with plain(path) as other:
        facts = {
            fact: other.execute(f"PRAGMA {fact}").fetchone()[0]
            for fact in ("application_id", "user_version", "journal_mode", "auto_vacuum")
        }
    assert facts == {
        "application_id": 0x64757261,
        "user_version": VERSION,
        "journal_mode": "wal",
        "auto_vacuum": 2,
    }
    assert {name for (name,) in rows(path, "SELECT name FROM sqlite_master WHERE type = 'table'")} == (
        catalog.IN_FILES - catalog.RENAMED
    )


def test_an_engine_stays_with_its_file_when_the_program_changes_its_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "elsewhere").mkdir()
    DurableEngine(tmp_path / "elsewhere" / "store.db").close()
    monkeypatch.chdir(tmp_path)
    engine = DurableEngine("store.db")
    monkeypatch.chdir("elsewhere")
    started(engine)
    engine.close()
    assert engine.task_counts_by_state() == {"running": 1}
    engine.close()
    assert rows(tmp_path / "elsewhere" / "store.db", "SELECT * FROM tasks") == []


@pytest.mark.parametrize("opens", [DurableEngine, Monitor])
@pytest.mark.posix(reason="Windows removes no working folder")
def test_a_path_that_begins_in_a_deleted_folder_is_refused(
    opens: type, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone = tmp_path / "gone"
    gone.mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()
    with pytest.raises(
        StoreNotFound, match=r"store\.db: this path is relative to the current .* give an absolute path"
    ) as error:
        opens("store.db")
    assert error.value.path == "store.db"
    with closing(opens(tmp_path / "store.db")):
        pass


def test_a_closed_store_is_one_file(path: Path, tmp_path: Path) -> None:
    engine = DurableEngine(path)
    started(engine)
    assert engine.db_path == str(path)
    engine.close()
    assert files_in(tmp_path) == ["store.db"]
    assert engine.task_counts_by_state() == {"running": 1}
    engine.close()
    assert files_in(tmp_path) == ["store.db"]


def test_opening_a_store_again_changes_nothing(path: Path) -> None:
    DurableEngine(path).close()
    before = path.read_bytes()
    every: list[dict[str, Any]] = [{}, {"create": False}, {"upgrade": False}]
    for options in every:
        engine = DurableEngine(path, **options)
        assert engine.upgrade_report == ()
        engine.close()
    assert path.read_bytes() == before


@pytest.mark.parametrize(
    "name",
    [
        "with space.db",
        pytest.param("a?b.db", marks=pytest.mark.posix(reason="Windows allows no question mark in a name")),
        "a#b.db",
        "a%20b.db",
        "ü☃.db",
        "a&mode=ro.db",
        "-x",
        "'",
    ],
)
def test_any_file_name_is_taken_as_it_is(tmp_path: Path, name: str) -> None:
    for path in (str(tmp_path / name), tmp_path / name):
        with closing(DurableEngine(path)) as engine:
            started(engine)
    assert files_in(tmp_path) == [name]


@pytest.mark.parametrize("busy_timeout_ms", [0, 1, 2**31 - 1])
def test_the_busy_timeout_may_be_as_long_as_sqlite_counts(path: Path, busy_timeout_ms: int) -> None:
    engine = DurableEngine(path, busy_timeout_ms=busy_timeout_ms)
    started(engine)
    engine.close()


def test_an_empty_file_becomes_a_store_only_if_one_may_be_made(path: Path) -> None:
    path.touch()
    error = refused(path, NotADuraStore, create=False)
    assert "empty" in str(error)
    assert path.stat().st_size == 0
    DurableEngine(path).close()
    assert path.stat().st_size > 0


@pytest.mark.parametrize("size", [0, 1])
@pytest.mark.parametrize("opener", ["monitor", "engine"])
def test_the_log_of_a_file_that_was_cut_off_is_kept(path: Path, size: int, opener: str) -> None:
    """SQLite deletes the log of an empty file, although that may be all that is left of the tasks."""
    whole, log = path.with_name("whole.db"), Path(f"{path}-wal")
    with closing(DurableEngine(whole)) as engine:
        engine.spawn_task(name="job", params=None)
        for suffix in ("-wal", "-shm"):
            shutil.copy(f"{whole}{suffix}", f"{path}{suffix}")
    path.write_bytes(whole.read_bytes()[:size])
    before = log.read_bytes()
    with Monitor(path) as monitor, pytest.raises(NotADuraStore):
        monitor.snapshot() if opener == "monitor" else DurableEngine(path, create=False)
    assert log.read_bytes() == before != b""


def test_a_missing_file_is_made_only_if_it_may_be(path: Path) -> None:
    refused(path, StoreNotFound, create=False)
    assert not path.exists()


def test_a_missing_folder_is_never_made(tmp_path: Path) -> None:
    for create in (True, False):
        refused(tmp_path / "no" / "store.db", StoreNotFound, create=create)
    assert list(tmp_path.iterdir()) == []


def test_a_folder_is_not_a_store(tmp_path: Path) -> None:
    assert "folder" in str(refused(tmp_path))


@pytest.mark.parametrize("name", ["", ":memory:"])
def test_a_store_is_a_file(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    refused(name)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "options",
    [
        {"db_path": None}, {"db_path": 5}, {"db_path": ["a"]}, {"synchronous": "OFF"}, {"synchronous": "full"},
        {"synchronous": None}, {"busy_timeout_ms": -1}, {"busy_timeout_ms": 1.5}, {"busy_timeout_ms": None},
        {"busy_timeout_ms": True}, {"busy_timeout_ms": 2**31}, {"db_path": "a\x00b"}, {"db_path": b"bytes"},
    ],
    ids=repr,
)  # fmt: skip
def test_wrong_options_are_refused_before_anything_is_made(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises((InvalidValue, StoreError)):
        DurableEngine(**{"db_path": path, **options})
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "content", [b"x", b"not a database" * 500, b"\x00" * 4096, b"SQLite format 3\x00"], ids=len
)
def test_a_file_that_is_not_a_database_is_left_as_it_is(path: Path, tmp_path: Path, content: bytes) -> None:
    path.write_bytes(content)
    for create in (True, False):
        refused(path, create=create)
    assert path.read_bytes() == content
    assert [each.name for each in tmp_path.iterdir()] == ["store.db"]


@pytest.mark.parametrize(
    ("tables", "because"),
    [
        ("CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT)", "no such table"),
        ("CREATE TABLE tasks (id INTEGER PRIMARY KEY)", "no such column"),
        ("CREATE TABLE events (event_name TEXT); CREATE TABLE state (key TEXT)", "no such table"),
    ],
)
@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_another_programs_database_is_left_as_it_is(
    path: Path, tmp_path: Path, tables: str, because: str, journal: str
) -> None:
    with plain(path) as other:
        other.execute(f"PRAGMA journal_mode={journal}")
        other.executescript(tables)
        other.execute("PRAGMA user_version=42")
    before = path.read_bytes()
    for options in ({}, {"create": False}, {"upgrade": False}):
        error = refused(path, NotADuraStore, **options)
        assert because in str(error)
    assert path.read_bytes() == before
    assert files_in(tmp_path) == ["store.db"]


def test_a_newer_store_is_left_as_it_is(path: Path) -> None:
    DurableEngine(path).close()
    with plain(path) as other:
        other.execute("UPDATE state SET value = '99' WHERE namespace = 'dura.schema' AND key = 'version'")
        other.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    before = path.read_bytes()
    error = refused(path, StoreTooNew)
    assert "version 99" in str(error)
    assert path.read_bytes() == before


def test_a_program_of_1_3_0_cannot_open_a_new_store(path: Path) -> None:
    """The first thing that such a program does which is not done already."""
    DurableEngine(path).close()
    with plain(path) as program, pytest.raises(sqlite3.OperationalError, match="already a table named"):
        program.execute("CREATE INDEX IF NOT EXISTS runs_state_available ON runs (state, available_at)")


@pytest.fixture
def shared_folder() -> Iterator[Path]:
    """A folder that other users can reach, unlike pytest's own."""
    with tempfile.TemporaryDirectory(prefix="dura-test-") as folder:
        Path(folder).chmod(0o755)
        yield Path(folder)


@contextmanager
def unprivileged() -> Iterator[None]:
    """As a user whom permissions bind, also where the tests run as root."""
    before = os.geteuid()
    if before == 0:
        os.seteuid(65534)
    try:
        yield
    finally:
        os.seteuid(before)


@pytest.mark.posix(reason="permissions on Windows are not modes")
def test_a_store_that_may_not_be_written_is_named_with_the_remedy(shared_folder: Path) -> None:
    path = shared_folder / "store.db"
    DurableEngine(path).close()
    before = path.read_bytes()
    path.chmod(0o444)
    shared_folder.chmod(0o555)
    with unprivileged(), pytest.raises(StoreError, match="permission") as error:
        DurableEngine(path, create=False).spawn_task(name="job", params=None)
    assert str(path) in str(error.value)
    assert path.read_bytes() == before


@pytest.mark.parametrize("permissions", [0o777, 0o555])
@pytest.mark.posix(reason="permissions on Windows are not modes")
def test_a_backup_that_may_only_be_read_can_be_checked(shared_folder: Path, permissions: int) -> None:
    """One that has no log, as `VACUUM INTO` makes it."""
    path = shared_folder / "copy.db"
    engine = DurableEngine(shared_folder / "store.db")
    started(engine)
    with plain(shared_folder / "store.db") as store:
        store.execute("VACUUM INTO ?", (str(path),))
    engine.close()
    before = path.read_bytes()
    path.chmod(0o444)
    shared_folder.chmod(permissions)
    with unprivileged():
        engine = DurableEngine(path, create=False, upgrade=False)
        assert engine.check() == ()
        with pytest.raises(StoreError, match="is not writable"):
            engine.spawn_task(name="job", params=None)
        engine.close()
    assert path.read_bytes() == before


@pytest.mark.posix(reason="permissions on Windows are not modes")
def test_a_folder_in_which_nothing_may_be_made_is_named(shared_folder: Path) -> None:
    shared_folder.chmod(0o555)
    path = shared_folder / "store.db"
    with unprivileged():
        assert "permission" in str(refused(path))
    assert list(shared_folder.iterdir()) == []


# --- many at once ----------------------------------------------------------------------------------------------------


def test_eight_processes_that_open_one_new_file_make_one_store(path: Path) -> None:
    spawn = multiprocessing.get_context("spawn")
    moment = time.monotonic() + 1.5
    with ProcessPoolExecutor(max_workers=8, mp_context=spawn) as pool:
        outcomes = list(pool.map(open_at, [str(path)] * 8, [moment] * 8, "aabbccdd"))
    assert [report for report, _ in outcomes] == [()] * 8
    assert sum(created for _, created in outcomes) == 4
    engine = DurableEngine(path)
    assert engine.check() == ()
    assert engine.task_counts_by_state() == {"pending": 4}
    with plain(path) as other:
        assert other.execute("PRAGMA auto_vacuum").fetchone() == (2,)
    engine.close()


# --- the file goes away while it is open -----------------------------------------------------------------------------


@pytest.mark.posix(reason="Windows removes, moves and replaces no file that is open")
def test_a_store_that_was_deleted_while_open_takes_no_more_writes(path: Path) -> None:
    engine = DurableEngine(path)
    started(engine)
    path.unlink()
    with pytest.raises(StoreNotFound, match="deleted"):
        engine.spawn_task(name="job", params=None)
    assert not path.exists(), "a write into nowhere would have been lost"
    engine.close()


@pytest.mark.posix(reason="Windows removes, moves and replaces no file that is open")
def test_a_store_that_was_replaced_while_open_takes_no_more_writes(path: Path, tmp_path: Path) -> None:
    engine = DurableEngine(path)
    task = started(engine)
    engine.close()
    engine.get_task(task.task_id)
    other = tmp_path / "other.db"
    DurableEngine(other).close()
    os.replace(other, path)
    with pytest.raises(StoreError, match="replaced"):
        engine.complete_run(run_id=task.run_id)
    engine.close()
    assert engine.task_counts_by_state() == {}
    engine.spawn_task(name="job", params=None)
    engine.close()


def test_a_connection_that_opens_during_a_checkpoint_does_not_take_the_store_for_replaced(path: Path) -> None:
    engine = DurableEngine(path)
    task = engine.spawn_task(name="job", params=None)
    engine.close()
    with engine.database.temporary_connection(mode="rw"):
        assert engine.get_task(task.task_id).state == "pending"
    engine.close()


def test_a_store_that_was_deleted_between_two_uses_is_named(path: Path) -> None:
    engine = DurableEngine(path)
    engine.close()
    path.unlink()
    for call in (engine.task_counts_by_state, lambda: engine.spawn_task(name="job", params=None)):
        with pytest.raises(StoreNotFound, match=r"store\.db"):
            call()
    assert not path.exists()
    engine.close()


def test_a_store_whose_tables_are_gone_is_named(path: Path) -> None:
    engine = DurableEngine(path)
    engine.close()
    path.unlink()
    sqlite3.connect(path).close()
    with pytest.raises(StoreError, match=r"store\.db"):
        engine.spawn_task(name="job", params=None)
    engine.close()


def test_an_sqlite_library_that_is_too_old_is_named(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sqlite3.sqlite_version_info", (3, 34, 1))
    with pytest.raises(StoreError, match=r"dura needs 3\.37\.0 or newer"):
        DurableEngine(path)
    assert not path.exists()
