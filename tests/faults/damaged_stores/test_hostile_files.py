"""All entry points on stores that are locked, incomplete, replaced, not a store at all, or on a full or read-only disk."""

import json
import os
import shutil
import socket
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import chdir, closing
from pathlib import Path
from typing import Any

import pytest

from cli.program.shop import Shop, stock
from dura import DurableEngine, StoreError
from faults.damaged_stores.entry_points import (
    EntryPoint,
    engine,
    feed,
    once,
    once_as_json,
    reading_command,
    snapshot,
    told,
    writing_command,
)
from faults.damaged_stores.mutations import age, trace
from support.processes.waiting import with_own_disks
from support.stores.sidecars import remove_kept_logs
from support.stores.stores import plain

pytestmark = pytest.mark.search

LOOKS: tuple[EntryPoint, ...] = (snapshot, feed, once, once_as_json, *map(reading_command, range(10)))
ACTS: tuple[EntryPoint, ...] = (engine, *map(writing_command, range(9)))


@pytest.fixture
def shop(tmp_path: Path) -> Shop:
    folder = tmp_path / "folder"
    folder.mkdir()
    return stock(folder / "store.db")


def look(shop: Shop) -> list[str]:
    """How every entry point that looks ended. None of them leaves a trace."""
    folder = shop.path.parent
    before = trace(folder)
    ends = []
    for entry in LOOKS:
        ends.append(entry(shop.path, shop.failed))
        assert trace(folder) == before, f"{entry.__name__} left a trace: {os.listdir(folder)}"
    return ends


def act(shop: Shop) -> list[str]:
    """How every entry point that acts ended."""
    return [entry(shop.path, shop.pending) for entry in ACTS]


def kinds(ends: list[str]) -> set[str]:
    return {end.partition(":")[0] for end in ends}


ANSWERED = {"answered", "exit 0", "exit 1"}


# --- locked -----------------------------------------------------------------------------------------------------------


def test_a_foreign_write_lock_does_not_block_readers(shop: Shop) -> None:
    with plain(shop.path) as writer:
        writer.execute("BEGIN IMMEDIATE")
        writer.execute("DELETE FROM events")
        assert kinds(look(shop)) <= ANSWERED
        ends = act(shop)
        assert all("locked" in end for end in ends if end.startswith(("exit 3", "StoreBusy"))), ends
        assert kinds(ends) <= {"exit 0", "exit 3", "worked in part", "StoreBusy"}
        assert sum(end.startswith("exit 3") for end in ends) >= 6
        writer.execute("ROLLBACK")
    assert kinds(act(shop)) <= {"worked", "worked in part", "exit 0", "exit 1"}


def test_an_exclusive_lock_is_reported_after_a_bounded_wait(shop: Shop) -> None:
    remove_kept_logs(shop.path.parent)
    with closing(sqlite3.connect(shop.path, isolation_level=None)) as writer:
        writer.execute("PRAGMA locking_mode=EXCLUSIVE")
        writer.execute("DELETE FROM events WHERE 0")
        writer.execute("BEGIN EXCLUSIVE")
        writer.execute("INSERT INTO state VALUES ('n', 'k', '1', '2026')")
        # It keeps no index of its log, so that what is committed can still be read in a copy.
        assert kinds(look(shop)) <= ANSWERED
        ends = act(shop)
        assert kinds(ends) <= {"StoreBusy", "exit 3"}, ends
        assert all("locked" in end for end in ends), ends


# --- half gone --------------------------------------------------------------------------------------------------------


@pytest.fixture
def killed(shop: Shop) -> Shop:
    """A store whose writer was killed: what it did last is in the log alone."""
    folder = shop.path.parent
    opened = DurableEngine(shop.path)
    for number in range(3):
        opened.spawn_task(name="last", params={"n": number})
    kept = {file.name: file.read_bytes() for file in folder.iterdir()}
    opened.close()
    for name, content in kept.items():
        (folder / name).write_bytes(content)
    age(folder)
    return shop


def count(shop: Shop) -> int:
    with closing(DurableEngine(shop.path)) as opened:
        assert opened.check() == ()
        return sum(opened.task_counts_by_state().values())


def test_a_log_without_its_index_is_not_overlooked(killed: Shop) -> None:
    killed.path.with_name("store.db-shm").unlink()
    assert kinds(look(killed)) <= ANSWERED
    assert count(killed) == 11


def test_a_store_whose_log_was_deleted_is_as_it_was_before_the_log(killed: Shop) -> None:
    killed.path.with_name("store.db-wal").unlink()
    assert kinds(look(killed)) <= ANSWERED
    assert count(killed) == 8


def test_a_stale_log_is_not_taken_for_the_stores(killed: Shop) -> None:
    stale = killed.path.with_name("store.db-wal").read_bytes()
    with closing(DurableEngine(killed.path)) as opened:
        for number in range(200):
            opened.spawn_task(name="newer", params={"n": number})
    killed.path.with_name("store.db-wal").write_bytes(stale)
    age(killed.path.parent)
    ends = look(killed)
    assert kinds(ends) <= {*ANSWERED, "StoreError", "exit 3", "a reason"}
    acted = act(killed)
    assert kinds(acted) <= {*ANSWERED, "worked", "worked in part", "StoreError", "exit 3"}


@pytest.mark.parametrize("what", ["empty log", "log of zeros", "log of another store", "folder for a log"])
def test_a_log_that_is_none_is_ignored_or_named(shop: Shop, tmp_path: Path, what: str) -> None:
    remove_kept_logs(shop.path.parent)
    log = shop.path.with_name("store.db-wal")
    match what:
        case "empty log":
            log.touch()
        case "log of zeros":
            log.write_bytes(bytes(40_000))
        case "log of another store":
            with closing(DurableEngine(tmp_path / "other.db")) as other:
                other.spawn_task(name="other", params=None)
                shutil.copy(tmp_path / "other.db-wal", log)
        case _:
            log.mkdir()
    if log.is_file():
        age(shop.path.parent)
    before = {file.name for file in shop.path.parent.iterdir()}
    for entry in LOOKS:
        assert entry(shop.path, shop.failed).partition(":")[0] in {
            *ANSWERED,
            "StoreError",
            "exit 3",
            "a reason",
        }
    assert {file.name for file in shop.path.parent.iterdir()} == before
    assert kinds(act(shop)) <= {*ANSWERED, "worked", "worked in part", "StoreError", "exit 3"}


# --- no file ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "what", ["pipe", "socket", "folder", "nothing", "link to nothing", "loop of links", "empty", "one byte"]
)
def test_what_is_not_a_store_file_is_refused_by_name(shop: Shop, what: str) -> None:
    path = shop.path
    path.unlink()
    with closing(socket.socket(socket.AF_UNIX)) as listener:
        match what:
            case "pipe":
                os.mkfifo(path)
            case "socket":
                # By its name alone: the whole path may be longer than a socket's address.
                with chdir(path.parent):
                    listener.bind(path.name)
            case "folder":
                path.mkdir()
            case "link to nothing":
                path.symlink_to(path.with_name("nothing"))
            case "loop of links":
                path.symlink_to(path)
            case "empty":
                path.touch()
            case "one byte":
                path.write_bytes(b"x")
            case _:
                pass
        there = sorted(os.listdir(path.parent))
        refused = {"StoreNotFound", "NotADuraStore", "StoreError", "exit 3", "exit 1", "a reason"}
        for entry in (*LOOKS, *ACTS):
            end = entry(path, shop.failed)
            assert end.partition(":")[0] in refused, (entry.__name__, end)
            assert any(word in end for word in ("Check", "Name", "not a dura store")), (entry.__name__, end)
        assert sorted(os.listdir(path.parent)) == there


# --- while it is open -------------------------------------------------------------------------------------------------


@pytest.fixture
def opened(shop: Shop) -> Iterator[DurableEngine]:
    opened = DurableEngine(shop.path, busy_timeout_ms=300)
    opened.spawn_task(name="first", params=None)
    yield opened
    opened.close()


@pytest.mark.parametrize("what", ["deleted", "replaced", "truncated", "moved away and back"])
def test_a_file_that_changes_while_it_is_open_is_reported_or_works(
    shop: Shop, opened: DurableEngine, tmp_path: Path, what: str
) -> None:
    path = shop.path
    match what:
        case "deleted":
            path.unlink()
        case "replaced":
            with closing(DurableEngine(tmp_path / "other.db")):
                pass
            (tmp_path / "other.db").replace(path)
        case "truncated":
            os.truncate(path, 5_000)
        case _:
            path.rename(tmp_path / "aside")
            (tmp_path / "aside").rename(path)
    calls: tuple[Callable[[], object], ...] = (
        lambda: opened.spawn_task(name="second", params=None),
        lambda: opened.claim_task(worker_id="w"),
        opened.task_counts_by_state,
        lambda: opened.update_state(namespace="n", key="k", fn=lambda _: 1),
    )
    for call in calls:
        try:
            call()
        except StoreError as error:
            told(error, path)
            if what == "moved away and back":
                raise
    for entry in (snapshot, feed, reading_command(0)):
        entry(path, shop.failed)


# --- disks ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_full_and_read_only_disks_are_reported_and_left_unchanged(tmp_path: Path) -> None:
    printed = with_own_disks(Path(__file__).with_name("small_disk.py"), tmp_path, within=120)
    ends: dict[str, dict[str, Any]] = json.loads(printed)

    def of(disk: str, entries: str) -> list[str]:
        return [end for entry, end in ends[disk].items() if entry.startswith(entries)]

    for disk in ("read-only", "full", "roomy, with a log", "roomy"):
        assert kinds(of(disk, "look")) <= ANSWERED, disk
    checked = ends["read-only"].pop("act 1")  # `dura check` only reads a file that nobody has open.
    assert kinds([checked]) == {"exit 0"}
    assert kinds(of("read-only", "act")) <= {"exit 3", "StoreError"}
    assert all("is not writable" in end or "cannot be opened" in end for end in of("read-only", "act"))
    full = of("full", "act")
    assert kinds(full) <= {"exit 3", "worked in part", "StoreError", "exit 0", "exit 1"}
    assert all("full" in end for end in full if end.startswith(("exit 3", "StoreError"))), full
    assert kinds(of("full, with a log", "look")) <= {"StoreError", "exit 3", "exit 1", "a reason"}
    assert all("space" in end for end in of("full, with a log", "look"))
    assert kinds(of("roomy", "act")) <= {"worked", "worked in part", "exit 0", "exit 1"}
