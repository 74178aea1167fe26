"""Programs that run a pool, on threads or in several processes, and are signalled, killed, or locked out of their store."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from docs.support.pages import DOCS, blocks
from dura import DurableEngine
from support.processes.waiting import (
    INTERRUPTED,
    ask_to_stop,
    press_ctrl_c,
    wait_until,
)
from support.stores.stores import Address, plain
from workers.handlers.program import POOL_PROGRAM, Ledger, Program

pytestmark = [pytest.mark.crash, pytest.mark.slow]

THREADS_OR_PROCESSES = pytest.mark.parametrize("processes", [1, 2])


def begun(program: Program, processes: int, ledger: Ledger) -> None:
    """Wait until all processes of the pool are ready, and one is in the middle of its task."""
    if processes > 1:
        program.wait_for("is ready", processes)
    ledger.wait_for("begins")


@pytest.mark.sqlite
@THREADS_OR_PROCESSES
def test_ctrl_c_in_a_terminal_drains(
    store: DurableEngine, start_pool: Callable[..., Program], ledger: Ledger, processes: int
) -> None:
    task = ledger.spawn(store)
    terminal = () if sys.platform == "win32" else os.openpty()
    program = start_pool(processes=processes, terminal=os.ttyname(terminal[1]) if terminal else os.devnull)
    begun(program, processes, ledger)
    if terminal:
        os.write(terminal[0], b"\x03")
    else:
        press_ctrl_c(program.process.pid)
    program.wait_until_it_drains()
    late = ledger.spawn(store)
    ledger.go()
    assert program.end() == 0
    for end in terminal:
        os.close(end)
    assert store.get_task(task).result == "attempt 1"
    assert store.get_task(late).state == "pending"
    assert "Traceback" not in program.log


@pytest.mark.sqlite
def test_ctrl_c_while_the_processes_start_causes_no_traceback(start_pool: Callable[..., Program]) -> None:
    program = start_pool(processes=2)
    program.wait_for("starts")
    press_ctrl_c(program.process.pid)
    assert program.end() == 0
    assert "Traceback" not in program.log or sys.platform == "win32"  # It cannot hold back a signal.


@pytest.mark.parametrize(("processes", "number"), [(1, signal.SIGTERM), (2, signal.SIGINT)])
def test_a_second_signal_gives_the_run_back_and_exits(
    store: DurableEngine,
    start_pool: Callable[..., Program],
    ledger: Ledger,
    processes: int,
    number: signal.Signals,
) -> None:
    task = ledger.spawn(store, max_attempts=1)
    program = start_pool(processes=processes)
    begun(program, processes, ledger)
    program.signal_all(number)
    program.wait_until_it_drains()
    program.signal_all(number)
    assert program.end() == 128 + number
    again = store.claim_task(worker_id="next")
    assert again is not None
    assert (again.task_id, again.attempt, again.reclaims) == (task, 1, 0)
    store.complete_run(run_id=again.run_id, claim_token=again.claim_token)


def test_a_third_ctrl_c_does_not_prevent_giving_back(
    store: DurableEngine, start_pool: Callable[..., Program], ledger: Ledger, path: Address
) -> None:
    task = ledger.spawn(store)
    program = start_pool()
    ledger.wait_for("begins")
    program.interrupt()
    program.wait_for("shutting down, ")
    with plain(path) as other:
        other.execute("BEGIN IMMEDIATE")
        program.interrupt()
        program.wait_for("will return to the queue when the process exits")
        program.interrupt()
        other.execute("ROLLBACK")
    program.end()
    assert store.get_task(task).state == "pending"


@THREADS_OR_PROCESSES
def test_a_drain_whose_grace_is_over_gives_the_run_back(
    store: DurableEngine, start_pool: Callable[..., Program], ledger: Ledger, processes: int
) -> None:
    task = ledger.spawn(store)
    program = start_pool(grace=0.1, processes=processes)
    begun(program, processes, ledger)
    ask_to_stop(program.process.pid)
    assert program.end() == 0
    assert store.get_task(task).state == "pending"


def test_processes_whose_parent_is_killed_drain_by_themselves(
    store: DurableEngine, start_pool: Callable[..., Program], ledger: Ledger
) -> None:
    task = ledger.spawn(store)
    program = start_pool(processes=2)
    begun(program, 2, ledger)
    program.process.kill()
    program.wait_for("is gone, so this worker process is shutting down", 2)
    program.wait_until_it_drains()
    late = ledger.spawn(store)
    ledger.go()
    program.end()
    assert store.get_task(task).result == "attempt 1"
    assert store.get_task(late).state == "pending"


_APPLICATION = f"""
import logging, os, sys, threading, time
sys.path.insert(0, {str(POOL_PROGRAM.parent)!r})
from dura import DurableEngine, run_workers
from pool_program import HANDLERS

logging.basicConfig(level=logging.INFO)
engine, processes = DurableEngine(sys.argv[1]), int(sys.argv[2])
pool = dict(handlers=HANDLERS, worker_count=processes, processes=processes, claim_timeout_secs=3600)
thread = threading.Thread(target=run_workers, args=(engine,), kwargs=dict(pool, handle_signals=False), daemon=True)
"""


@THREADS_OR_PROCESSES
def test_ctrl_c_in_an_application_that_handles_signals_gives_the_run_back(
    store: DurableEngine, start: Callable[..., Program], ledger: Ledger, processes: int
) -> None:
    task = ledger.spawn(store)
    script = f"{_APPLICATION}run_workers(engine, handle_signals=False, **pool)"
    program = start("-c", script, store.db_path, str(processes), forks=False)
    begun(program, processes, ledger)
    program.interrupt()
    assert program.end() == INTERRUPTED
    assert store.get_task(task).state == "pending"


def test_a_program_that_exits_around_its_pool_gives_the_run_back(
    store: DurableEngine, start: Callable[..., Program], ledger: Ledger
) -> None:
    task = ledger.spawn(store)
    wait = "while not os.path.exists('leave'): time.sleep(0.01)"
    program = start("-c", f"{_APPLICATION}thread.start()\n{wait}", store.db_path, "2", forks=False)
    begun(program, 2, ledger)
    (ledger.folder / "leave").touch()
    assert program.end() == 0
    assert store.get_task(task).state == "pending"


@THREADS_OR_PROCESSES
@pytest.mark.parametrize("settles", [False, True], ids=["in handlers", "settling"])
def test_a_pool_ends_though_the_store_stays_locked(
    store: DurableEngine, start_pool: Callable[..., Program], ledger: Ledger, processes: int, settles: bool
) -> None:
    for _ in range(8):
        ledger.spawn(store)
    program = start_pool(grace=0.5, processes=processes, workers=8)
    ledger.wait_for("begins", 8)
    with plain(store.db_path) as other:
        other.execute("BEGIN IMMEDIATE")
        if settles:
            ledger.go()
        ask_to_stop(program.process.pid)
        assert program.end() == 0
        other.execute("ROLLBACK")


_CALL = """
import sys
from dura import DurableEngine

# The longest that SQLite knows: 24 days.
engine = DurableEngine(sys.argv[1], busy_timeout_ms=2**31 - 1)
print("waits", flush=True)
engine."""


@pytest.mark.parametrize(
    "call",
    [
        "set_state(namespace='n', key='k', value=1)",
        "update_state(namespace='n', key='k', fn=lambda value: 1)",
        "compact()",
    ],
)
def test_ctrl_c_ends_a_call_that_waits_for_a_locked_store(
    store: DurableEngine, start: Callable[..., Program], call: str
) -> None:
    with plain(store.db_path) as other:
        other.execute("BEGIN IMMEDIATE")
        program = start("-c", _CALL + call, store.db_path)
        program.wait_for("waits")
        program.interrupt()
        assert program.end() == INTERRUPTED
        other.execute("ROLLBACK")


def test_the_program_of_the_how_to_does_what_it_says(start: Callable[..., Program], tmp_path: Path) -> None:
    [program_text] = [each for each in blocks(DOCS / "howto" / "deploy.md") if each.saved_as == "primes.py"]
    (tmp_path / "primes.py").write_text(program_text.text)
    engine = DurableEngine(tmp_path / "primes.db")
    task = engine.spawn_task(name="count_primes", params={"below": 100})
    program = start("primes.py", forks=False)
    wait_until(lambda: engine.task_counts_by_state() == {"completed": 2})
    wait_until(lambda: len(program.processes()) == 2)
    assert engine.get_task(task.task_id).result == 25
    program.interrupt()
    assert program.end() == 0
    assert len(program.processes()) == 2
    engine.close()


_UNGUARDED = """
from dura import DurableEngine, run_workers
def job(engine, task):
    pass
run_workers(DurableEngine("store.db"), handlers={"job": job}, worker_count=8, processes=4)
"""


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        (["unguarded.py"], "RuntimeError:"),
        (["-c", _UNGUARDED], "attribute 'job'"),
        ([], "OSError" if sys.platform == "win32" else "FileNotFoundError"),
    ],
    ids=["without a guard", "an argument", "standard input"],
)
def test_a_program_that_its_processes_cannot_import_fails_once(
    tmp_path: Path, command: list[str], cause: str
) -> None:
    (tmp_path / "unguarded.py").write_text(_UNGUARDED)
    done = subprocess.run(
        [sys.executable, *command],
        input=_UNGUARDED,
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 1
    assert cause in done.stderr
    assert done.stderr.count("PoolFailed: process 0 of the pool") == 1
    assert 'under `if __name__ == "__main__":`' in done.stderr
