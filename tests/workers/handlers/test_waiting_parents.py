"""Tasks without a context wait for their children in real worker processes."""

import os
from itertools import accumulate
from pathlib import Path

import pytest

from support.processes.waiting import ask_to_stop, wait_until
from support.stores.stores import rows


@pytest.fixture
def worker(store, start, ledger, monkeypatch):
    monkeypatch.setenv("WAITING_FOLDER", str(ledger.folder))
    monkeypatch.setenv("WAITING_STORE", store.db_path)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]), prepend=os.pathsep)
    return lambda *options: start("-m", "dura", "worker", "workers.handlers.waiting_parents", *options)


def test_two_processes_work_off_a_backlog_of_parents_with_the_children_first(worker, store, ledger):
    parents = store.spawn_many([{"name": "parent", "params": {"number": number}} for number in range(150)])
    program = worker("--processes", "2", "--workers", "2")
    wait_until(lambda: store.task_counts_by_state().get("completed") == 300)
    ask_to_stop(program.process.pid)
    assert program.end() == 0, program.log
    assert [store.get_task(each.task_id).result for each in parents] == list(range(0, 300, 2))
    assert ledger.lines().count("parent") == 150
    assert max(accumulate(1 if line == "parent" else -1 for line in ledger.lines())) < 30


@pytest.mark.crash
@pytest.mark.parametrize("end", ["killed", "stopped"])
def test_a_parent_that_loses_its_process_gets_the_child_that_it_was_waiting_for(worker, store, ledger, end):
    task = store.spawn_task(name="payout", params={}).task_id
    worker("--queue", "bank")
    first = worker("--queue", "default", "--grace", "0")
    ledger.wait_for("paying")
    if end == "killed":
        first.kill()
    else:
        ask_to_stop(first.process.pid)
        assert first.process.wait(60) == 0
    worker("--queue", "default")
    ledger.go()
    wait_until(lambda: store.get_task(task).state in ("completed", "failed"))
    assert store.get_task(task).state == "completed"
    assert sorted(ledger.lines()) == ["began", "began", "paid", "paying"]
    assert rows(store.db_path, "SELECT count(*) FROM tasks") == [(2,)]
    assert store.check() == ()
