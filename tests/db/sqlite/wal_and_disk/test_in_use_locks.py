"""The second locks on a store's files leave nothing behind, and harm no other connection."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from dura import Dura, DurableEngine, StoreError
from support.processes.open_files import open_files

pytestmark = [pytest.mark.core, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's locks")]


def use(path):
    with closing(DurableEngine(path)) as engine:
        engine.spawn_task(name="job", params=None)
        return engine.task_counts_by_state()


def in_another_program(path, sql):
    code = "import sqlite3, sys; c = sqlite3.connect(sys.argv[1]); print(*c.execute(sys.argv[2])); c.close()"
    return subprocess.check_output([sys.executable, "-S", "-c", code, path, sql], text=True).strip()


def test_a_closed_store_is_one_file_without_locks_or_descriptors(path):
    use(path)
    assert os.listdir(path.parent) == [path.name]
    assert not list(open_files(path.parent))
    assert in_another_program(path, "PRAGMA journal_mode=DELETE") == "('delete',)"


def test_closing_an_engine_leaves_the_application_its_locks(path, caplog):
    use(path)
    with closing(sqlite3.connect(path, isolation_level=None)) as own:
        own.execute("CREATE TABLE notes (text)")
        for count in (1, 2, 3):
            use(path)
            own.execute("INSERT INTO notes VALUES ('')")
            assert in_another_program(path, "SELECT count(*) FROM notes") == f"({count},)"
    use(path)
    assert not list(open_files(path.parent))
    assert not caplog.text


def test_a_new_store_may_follow_one_that_was_deleted_unclosed(path):
    with closing(DurableEngine(path)) as old:
        old.spawn_task(name="job", params=None)
        path.unlink()
        assert use(path) == {"pending": 1}


def test_a_hard_link_serves_once_the_store_is_closed(path):
    use(path)
    os.link(path, link := path.with_name("link.db"))
    assert use(link) == {"pending": 2}


def test_a_process_that_only_borrows_connections_has_the_locks_and_notices_a_deleted_log(path):
    app = Dura(path)
    with closing(app.engine), closing(sqlite3.connect(path, isolation_level=None)) as own:
        for count in (1, 2, 3):
            app.using(own).emit(f"event {count}")
            path.read_bytes()  # This drops SQLite's locks, so the next program to close would remove the log.
            assert in_another_program(path, "SELECT count(*) FROM events") == f"({count},)"
        os.remove(f"{path}-wal")
        with pytest.raises(StoreError, match="deleted or replaced"):
            app.using(own).emit("too late")
    assert in_another_program(path, "SELECT count(*) FROM events") == "(3,)"
