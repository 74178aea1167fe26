"""Commits of other processes to a file are noticed, by inotify or by polling."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from dura import DurableEngine, run_workers
from dura.base.system.files import wait_for_io
from dura.base.system.files.files import REPORTS_TOUCHES
from dura.db.sqlite.commit_watcher import StoreWatcher
from support.processes.waiting import wait_until
from support.stores.stores import file_of, plain

WRITE = "INSERT OR REPLACE INTO state VALUES ('ns', ?, ?, '2026-01-01T00:00:00.000000+00:00')"


@pytest.fixture(params=["inotify", "polling"])
def watcher(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, store: DurableEngine
) -> Iterator[StoreWatcher]:
    """Has seen all that was committed before."""
    if request.param == "polling":
        monkeypatch.setattr(wait_for_io, "sys", SimpleNamespace(platform="elsewhere"))
    with StoreWatcher(store.database) as watcher:
        noticed(watcher)
        yield watcher


def close_all(store: DurableEngine) -> None:
    """What a fork does: all connections are closed, and the last one removes the log."""
    resumptions: list[Callable[[], None]] = []
    file_of(store).before_fork(5, resumptions)
    for resume in resumptions:
        resume()


def noticed(watcher: StoreWatcher) -> None:
    """Wait until the watcher has told of a commit."""
    wait_until(lambda: watcher.wait(60 if watcher._log.watching else 0.1))


def test_each_commit_of_another_process_is_noticed(path: Path, watcher: StoreWatcher) -> None:
    with plain(path) as other:
        for number in range(4):
            other.execute(WRITE, (str(number), "1"))
            noticed(watcher)


@pytest.mark.skipif(not REPORTS_TOUCHES, reason="Only Linux reports a ring.")
def test_a_commit_rings_for_the_runs_that_it_queues_and_for_the_tasks_that_it_ends(
    path: Path, store: DurableEngine
) -> None:
    store.emit_event(event_name="first", payload=None)
    work, ended = store.database.work_bell(), wait_for_io.WatchedFile(str(path), ignores_writes=True)
    assert work is not None

    def rung() -> list[bool]:
        heard = [work.wait(0), ended.wait(0)]
        work.watch()
        ended.watch()
        return heard

    with closing(work), closing(ended):
        rung()
        task_id = store.spawn_task(name="job", params=None).task_id
        assert rung() == [True, False]
        store.claim_task(worker_id="w")
        assert rung() == [False, False]
        with store.database.transaction():
            store.cancel_task(task_id)
            assert rung() == [False, False]
        assert rung()[1]


def test_nothing_is_noticed_while_nobody_commits(watcher: StoreWatcher) -> None:
    assert not any(watcher.wait(0.01) for _ in range(20))


def test_a_commit_is_noticed_though_it_was_written_long_before(path: Path, watcher: StoreWatcher) -> None:
    with plain(path) as other:
        # A cache of one page: the log is written as the transaction goes on.
        other.execute("PRAGMA cache_size=1")
        other.execute("BEGIN IMMEDIATE")
        other.executemany(WRITE, [(str(number), f'"{number:04000}"') for number in range(50)])
        assert Path(f"{path}-wal").stat().st_size > 0
        assert not any(watcher.wait(0.01) for _ in range(20))
        other.execute("COMMIT")
        noticed(watcher)


def test_a_commit_is_noticed_though_the_disk_confirms_it_late(
    path: Path, watcher: StoreWatcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    before, read, confirmed = watcher._version(), watcher._version, time.monotonic() + 0.2
    monkeypatch.setattr(watcher, "_version", lambda: read() if time.monotonic() > confirmed else before)
    with plain(path) as other:
        other.execute(WRITE, ("k", "1"))
        noticed(watcher)


def test_commits_are_noticed_after_the_log_was_removed_and_made_again(
    path: Path, store: DurableEngine, watcher: StoreWatcher
) -> None:
    for _ in range(3):
        close_all(store)
        with plain(path) as other:
            other.execute(WRITE, ("k", "1"))
        noticed(watcher)


@pytest.mark.posix(reason="Windows removes, moves and replaces no file that is open")
def test_a_pool_whose_store_cannot_be_read_for_a_while_goes_on_afterwards(
    path: Path, store: DurableEngine, caplog: pytest.LogCaptureFixture
) -> None:
    stop = threading.Event()
    pool = threading.Thread(
        target=run_workers,
        args=(store,),
        kwargs={
            "handlers": {"job": lambda *_: None},
            "worker_count": 1,
            "poll_interval": 0.1,
            "handle_signals": False,
            "stop_event": stop,
        },
    )
    pool.start()
    moved = path.with_suffix(".moved")
    os.rename(path, moved)
    close_all(store)
    wait_until(lambda: "cannot check for tasks that other processes have queued" in caplog.text)
    os.rename(moved, path)
    with plain(path) as other:
        other.execute(WRITE, ("k", "1"))
    store.spawn_task(name="job", params=None)
    wait_until(lambda: store.task_counts_by_state() == {"completed": 1})
    stop.set()
    pool.join(60)
