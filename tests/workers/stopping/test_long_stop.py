"""Without a grace period of the user's, a stop waits long for running tasks, and for nothing else."""

import math
import re
import signal
from multiprocessing import Pipe

import pytest

from dura.workers.processes.stop_signals import SignalCounter
from dura.workers.processes.supervisor import Drained, Supervisor
from dura.workers.processes.supervisor_protocol import Abandoned, Health, Stop
from support.processes.waiting import ask_to_stop, wait_until

# The short grace period is a second here, so a drain that reports twice has outlasted it.
_SHOP = """
import asyncio, os, sys, threading, time
from pathlib import Path
from dura import Context, Dura
from dura.app import start_pools

start_pools.SHUTDOWN_GRACE_SECONDS = 1.0
start_pools._STOP_SECONDS = float(os.environ.get("STOP_SECONDS", start_pools._STOP_SECONDS))
app = Dura(os.environ["SHOP_STORE"])

def work(name):
    Path(name).touch()
    while not Path("go").exists():
        time.sleep(0.01)

@app.task
def plain():
    work("plain")

@app.task
async def awaiting():
    await asyncio.to_thread(work, "awaiting")

@app.task
def stepped(ctx: Context):
    ctx.step("first", work, "stepped")
    ctx.step("second", work, "second")

@app.task
def leaves_a_thread():
    threading.Thread(target=work, args=["leaves_a_thread"], daemon=False).start()

if __name__ == "__main__":
    app.run(processes=int(sys.argv[1]))
"""

_REPORT = r"wait up to (600|5\d\d) s for .*\. A second Ctrl-C or SIGTERM stops them at once"

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


@pytest.fixture
def stopping(store, start, tmp_path, monkeypatch):
    """Starts a program, and asks it to stop once these tasks have begun."""
    monkeypatch.setenv("SHOP_STORE", store.db_path)
    (tmp_path / "shop.py").write_text(_SHOP)

    def stop(command, *names):
        for name in names:
            store.spawn_task(name=name, params={})
        program = start(*command.split())
        wait_until(lambda: all((tmp_path / name).exists() for name in names))
        ask_to_stop(program.process.pid)
        return program

    return stop


@pytest.mark.parametrize("command", ["-m dura worker shop", "-m dura worker shop --supervise"])
def test_jobs_finish_and_a_task_with_a_context_leaves_at_its_next_step(stopping, store, tmp_path, command):
    program = stopping(command, "plain", "awaiting", "stepped")
    wait_until(lambda: len(re.findall(_REPORT, program.log)) >= 2)
    (tmp_path / "go").touch()
    assert program.end() == 0, program.log
    assert store.task_counts_by_state() == {"completed": 2, "pending": 1}
    assert not (tmp_path / "second").exists()


@pytest.mark.parametrize("processes", [1, 2])
def test_a_program_without_logging_says_how_to_stop_it_at_once(stopping, store, processes):
    program = stopping(f"shop.py {processes}", "plain")
    wait_until(lambda: re.search(_REPORT, program.log))
    ask_to_stop(program.process.pid)
    assert program.end() == 128 + signal.SIGTERM
    assert store.task_counts_by_state() == {"pending": 1}


@pytest.mark.parametrize("processes", [1, 2])
def test_a_job_that_outlasts_the_long_wait_returns_to_the_queue(stopping, store, monkeypatch, processes):
    monkeypatch.setenv("STOP_SECONDS", "1.5")
    program = stopping(f"shop.py {processes}", "plain")
    assert program.end() == 0
    assert "the 1.5 s grace period expired" in program.log
    assert store.task_counts_by_state() == {"pending": 1}


@pytest.mark.parametrize("processes", [1, 2])
def test_a_thread_that_a_job_has_left_gets_only_the_short_grace_period(stopping, processes):
    assert stopping(f"shop.py {processes}", "leaves_a_thread").end() == 0


@pytest.fixture
def supervised(monkeypatch):
    """A supervisor with a grace period of ten seconds, its working process, and that process's end of the pipe."""
    monkeypatch.setattr("dura.workers.processes.supervisor._EXIT_SECONDS", 5)
    supervisor, (ours, theirs) = Supervisor(None, [b""], SignalCounter(), 10, None), Pipe()
    [child] = supervisor._children
    child.connection, child.process, child.ready_at = ours, object(), 0
    with ours, theirs:
        yield supervisor, child, theirs


@pytest.mark.parametrize("trouble", ["ignores a timeout", "has not started"])
def test_a_process_in_trouble_gets_only_the_short_grace_period(supervised, trouble):
    supervisor, child, pipe = supervised
    child.kill_at = 705
    supervisor._shorten_stops(109)
    assert not pipe.poll()
    if trouble == "has not started":
        child.ready_at = None
    else:
        child.health = Health((Abandoned("film", "1", "convert", since=100),))
    supervisor._shorten_stops(110)
    supervisor._shorten_stops(111)
    assert (pipe.recv(), child.kill_at) == (Stop(is_of_pool=True, overtime=10), 125)
    assert not pipe.poll()


def test_a_process_that_has_drained_is_killed_if_its_exit_hangs(supervised):
    supervisor, child, _ = supervised
    supervisor._note_message(child, Drained())
    assert child.kill_at < math.inf
