"""`dura extend` warns if the worker whose lease it extends has died."""

import sys

import pytest

from cli.program.shop import run_command
from dura import Monitor
from dura.records import Want
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.stores import Address, rows

POOL = """
import sys, threading
from dura import Dura
app = Dura(sys.argv[1])
app.task(name="hang")(lambda: threading.Event().wait(600)).spawn()
app.run(1, lease=600)
"""


def test_extending_the_lease_of_a_killed_pool_warns(
    ready_store: Address, capsys: pytest.CaptureFixture[str]
) -> None:
    running = "SELECT task_id FROM tasks WHERE state = 'running'"
    with forked.Popen([sys.executable, "-c", POOL, str(ready_store)]) as pool:
        try:
            wait_until(lambda: rows(ready_store, running))
            [(task_id,)] = rows(ready_store, running)
            alive = run_command(capsys, "extend", ready_store, task_id, "--by", "1h")
        finally:
            pool.kill()
    assert (alive.code, alive.err) == (0, "")
    with Monitor(ready_store) as monitor:
        wait_until(lambda: (task := monitor.snapshot(Want(task_id=task_id)).task) and task.worker_gone)
    dead = run_command(capsys, "extend", ready_store, task_id, "--by", "2h")
    assert dead.code == 0
    assert "now ends" in dead.out
    assert f"warning: the worker of hang {task_id} has died" in dead.err
