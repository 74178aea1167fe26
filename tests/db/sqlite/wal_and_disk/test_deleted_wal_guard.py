"""A log that is deleted while it is open is saved, and takes no more writes."""

import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from dura import Dura, DurableEngine, StoreError
from dura.monitor import Monitor
from support.processes.waiting import wait_until

pytestmark = [pytest.mark.core, pytest.mark.posix(reason="Windows removes no file that is open")]

SUFFIXES = pytest.mark.parametrize("suffixes", ["-wal", "-shm", "-wal -shm"])


@pytest.fixture(autouse=True)
def every_write_checks(monkeypatch):
    monkeypatch.setattr("dura.db.sqlite.database._LOG_CHECK_SECONDS", 0)


def delete(path, suffixes):
    for suffix in suffixes.split():
        Path(f"{path}{suffix}").unlink()


def spawn(engine):
    engine.spawn_task(name="job", params=None)


def tasks_in_the_file_itself(path):
    with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return connection.execute("SELECT count(*) FROM tasks").fetchone()[0]


@SUFFIXES
@pytest.mark.parametrize("way", ["spawn", "update_state", "transaction", "using"])
def test_every_way_to_write_saves_a_deleted_log_and_is_refused(path, suffixes, way):
    app = Dura(path)
    with closing(app.engine) as engine, closing(sqlite3.connect(path)) as own:
        spawn(engine)
        own.execute("SELECT * FROM tasks").fetchall()
        delete(path, suffixes)
        write = {
            "spawn": lambda: spawn(engine),
            "update_state": lambda: engine.update_state(namespace="n", key="k", fn=lambda _: 1),
            "transaction": lambda: app.transaction().__enter__(),
            "using": lambda: app.using(own).emit("paid"),
        }[way]
        for _ in range(2):
            with pytest.raises(StoreError, match=r"deleted or replaced.*stop all programs"):
                write()
        assert tasks_in_the_file_itself(path) == 1


@SUFFIXES
def test_closing_saves_a_deleted_log_beside_a_monitor_which_then_shows_new_tasks(path, suffixes):
    with Monitor(path) as monitor:
        with closing(DurableEngine(path)) as engine:
            spawn(engine)
            monitor.snapshot()
            delete(path, suffixes)
        assert tasks_in_the_file_itself(path) == 1
        assert monitor.changed()
        assert monitor.snapshot().totals() == {"pending": 1}
        with closing(DurableEngine(path)) as engine:
            spawn(engine)
            assert monitor.snapshot().totals() == {"pending": 2}


@SUFFIXES
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's locks")
def test_the_file_stays_sound_beside_an_older_reader_and_gets_the_log_after_it(path, suffixes, monkeypatch):
    monkeypatch.setattr("dura.db.sqlite.guards.deleted_wal_guard._SAVE_MILLISECONDS", 1)
    DurableEngine(path).close()
    with closing(DurableEngine(path)) as engine, closing(sqlite3.connect(path)) as reader:
        engine.spawn_many([{"name": "job", "params": "x" * 300}] * 100)
        reader.executescript("BEGIN; SELECT count(*) FROM tasks")
        spawn(engine)
        delete(path, suffixes)
        for saved in (0, 101):
            with pytest.raises(StoreError, match="deleted or replaced"):
                spawn(engine)
            assert tasks_in_the_file_itself(path) == saved
            # A reader that sees the whole log is no obstacle.
            reader.executescript("BEGIN; SELECT count(*) FROM tasks")


def test_after_a_refusal_the_next_write_checks_without_a_pause(path, monkeypatch):
    monkeypatch.setattr("dura.db.sqlite.database._LOG_CHECK_SECONDS", 3600)
    app = Dura(path)
    with closing(app.engine) as engine, closing(sqlite3.connect(path)) as own:
        spawn(engine)
        own.execute("SELECT * FROM tasks").fetchall()
        delete(path, "-wal")
        for write in (lambda: app.using(own).emit("paid"), lambda: spawn(engine)):
            with pytest.raises(StoreError, match="deleted or replaced"):
                write()


def test_an_idle_pool_saves_a_deleted_log_and_says_so(path, caplog):
    app = Dura(path)

    @app.task
    def job(): ...

    with closing(app.engine), app.workers(1):
        job.spawn().result()
        delete(path, "-wal -shm")
        wait_until(lambda: "deleted or replaced" in caplog.text)
        assert tasks_in_the_file_itself(path) == 1


def test_a_folder_may_move_behind_its_link(tmp_path):
    (tmp_path / "old").mkdir()
    (link := tmp_path / "data").symlink_to("old")
    with closing(DurableEngine(link / "jobs.db")) as engine:
        spawn(engine)
        (tmp_path / "old").rename(tmp_path / "new")
        link.unlink()
        link.symlink_to("new")
        spawn(engine)
        assert engine.task_counts_by_state() == {"pending": 2}


def test_a_path_that_cannot_be_examined_causes_no_refusal(path):
    with closing(DurableEngine(path)) as engine:
        spawn(engine)
        index = Path(f"{path}-shm")
        aside = index.rename(path.with_name("aside"))
        index.symlink_to(index)
        spawn(engine)
        aside.replace(index)
        assert engine.task_counts_by_state() == {"pending": 2}
