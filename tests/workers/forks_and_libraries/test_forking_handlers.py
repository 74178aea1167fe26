"""A handler that forks: only the parent settles the run, however the child ends."""

import subprocess
import sys

import pytest

from support.stores.stores import Address, rows

pytestmark = pytest.mark.slow

_PROGRAM = """
import os, sys
from dura import DurableEngine, process_task

def handler(engine, task):
    child = os.fork()
    if child == 0:
        {leaves}
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

engine = DurableEngine(sys.argv[1])
engine.spawn_task(name="job", params=None, max_attempts=1)
process_task(engine, handlers={{"job": handler}}, task=engine.claim_task(worker_id="w"))
print("was stored by", os.getpid())
engine.close()
"""


@pytest.mark.posix(reason="Windows has no fork")
@pytest.mark.parametrize(
    ("leaves", "code"),
    [
        ("return 'child'", 0),
        ("sys.exit(7)", 7),
        ("sys.exit('no')", 1),
        ("sys.exit()", 0),
        ("raise ValueError('in the child')", 1),
        ("engine.set_state(namespace='n', key='k', value=1); os._exit(3)", 3),
    ],
)
def test_a_forked_child_that_leaves_the_handler_ends_and_settles_nothing(
    path: Address, leaves: str, code: int
) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", _PROGRAM.format(leaves=leaves), str(path)],
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert ended.stdout.count("was stored by") == 1
    assert rows(path, "SELECT state, completed_payload FROM tasks") == [("completed", str(code))]
    assert rows(path, "SELECT state FROM runs") == [("completed",)]


_LEFT_BEHIND = """
import os, sys, threading, time
from dura import DurableEngine, run_workers

stop, go = threading.Event(), threading.Event()

def handler(engine, task):
    stop.set()
    go.wait(60)

engine = DurableEngine(sys.argv[1])
task = engine.spawn_task(name="job", params=None)
run_workers(engine, handlers={"job": handler}, worker_count=1, stop_event=stop, shutdown_grace_secs=0)
child = os.fork()
if child == 0:
    sys.exit()
os.waitpid(child, 0)
print(engine.get_task(task.task_id).state)
go.set()
"""


@pytest.mark.posix(reason="Windows has no fork")
def test_a_forked_child_that_exits_does_not_give_back_its_parents_run(path: Address) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", _LEFT_BEHIND, str(path)],
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert ended.stdout == "running\n"
