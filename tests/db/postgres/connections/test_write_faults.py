"""The monitor names the session whose locks block writes."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from dura import StoreBusy
from dura.monitor.format.cells import plain as text_of
from monitor.problems.workers import lock_watcher
from monitor.problems.workers.lock_watcher import LONG
from support.processes.waiting import wait_until
from support.stores.stores import plain, rows

pytestmark = pytest.mark.server

watcher = lock_watcher.watcher


def begin(session, statement):
    session.execute("SET application_name = 'psql'")
    session.execute("BEGIN")
    session.execute(statement)
    return session.execute("SELECT pg_backend_pid()").fetchone()[0]


def test_a_lock_on_a_table_is_named_while_nobody_waits_and_the_advice_ends_it(watcher, path):
    with plain(path) as session:
        pid = begin(session, "LOCK tasks IN SHARE MODE")
        assert watcher.problems() == []
        [problem] = watcher.problems(after=LONG)
        assert f"the store cannot be written: session {pid} (psql) holds a lock" in text_of(problem.text)
        rows(path, re.search("SELECT .*", problem.advice)[0])
        wait_until(lambda: not watcher.problems())


def test_a_locked_row_is_a_warning_only_if_a_writer_waits_for_it(watcher, engine, path):
    task = engine.spawn_task(name="pack", params=None)
    with ThreadPoolExecutor(1) as thread, plain(path) as session:
        pid = begin(session, "SELECT 1 FROM tasks FOR UPDATE")
        assert watcher.problems() == watcher.problems(after=LONG) == []

        def wait_for_the_row():
            with plain(path) as writer:
                writer.execute("UPDATE tasks SET max_attempts = 9 WHERE task_id = ?", (task.task_id,))

        waiting = thread.submit(wait_for_the_row)
        wait_until(lambda: waiting.result() if waiting.done() else watcher.problems(after=LONG))
        [problem] = watcher.problems()
    assert problem.severity == "warning"
    assert text_of(problem.text).startswith(f"some writes are blocked: session {pid} (psql) holds a lock")


@pytest.mark.parametrize("table", ["runs", "state"])
def test_a_lock_that_keeps_the_monitor_out_is_named_in_its_error(watcher, path, monkeypatch, table):
    monkeypatch.setattr("dura.db.postgres.monitor_reader._OPENING_LOCK_MS", 10)
    with plain(path) as session:
        pid = begin(session, f"LOCK {table}")
        with pytest.raises(StoreBusy, match=rf"Session {pid} \(psql\) holds a lock"):
            watcher.problems()
