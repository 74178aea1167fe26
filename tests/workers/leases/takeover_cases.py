"""Tests of taking over a dead process's runs, which run with each kind of lock, and what they need."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.records import Want
from support.processes.waiting import kill, wait_until
from support.stores.stores import rows
from workers.handlers.program import Ledger, Program

HOUR = 3600.0
DEAD = "elsewhere:1:worker_0~00000f"
"""The id of a worker whose pool holds no lock."""


def begun(ledger: Ledger, times: int) -> int:
    """Wait until the handler has begun so many times; in which process it did last."""
    process = ledger.wait_for("begins", times)
    assert len(ledger.pids("begins")) == times
    return process


@pytest.mark.crash
@pytest.mark.parametrize("processes", [1, 2])
def test_another_process_continues_the_run_of_a_killed_one(
    store: DurableEngine, start_pool: Callable[..., Program], ledger: Ledger, processes: int
) -> None:
    start_pool(processes=processes)
    if processes == 1:
        start_pool()
    task = ledger.spawn(store, max_attempts=1)
    kill(begun(ledger, 1))
    begun(ledger, 2)
    ledger.go()
    wait_until(lambda: store.get_task(task).state == "completed")
    assert store.get_task(task).result == "attempt 1"
    assert ledger.lines() == ["first", "begins", "begins", "ends"]
    assert rows(store.db_path, "SELECT reclaims FROM runs") == [(1,)]


@pytest.mark.crash
@pytest.mark.posix(reason="Windows has no SIGSTOP")
def test_a_stopped_process_keeps_its_run(
    store: DurableEngine, start_pool: Callable[..., Program], tmp_path: Path
) -> None:
    stopped, killed = Ledger(tmp_path / "stopped"), Ledger(tmp_path / "killed")
    processes = []
    for ledger in (stopped, killed):
        start_pool()
        ledger.spawn(store)
        processes.append(begun(ledger, 1))
    os.kill(processes[0], signal.SIGSTOP)
    start_pool()
    kill(processes[1])
    # The pool that takes over the one run has checked the other too.
    begun(killed, 2)
    os.kill(processes[0], signal.SIGCONT)
    stopped.go()
    killed.go()
    wait_until(lambda: store.task_counts_by_state() == {"completed": 2})
    assert stopped.pids("begins") == processes[:1]


@pytest.mark.crash
@pytest.mark.posix(reason="Windows has no fork")
def test_a_child_that_outlives_its_process_does_not_keep_the_run(
    store: DurableEngine, start_pool: Callable[..., Program], ledger: Ledger
) -> None:
    start_pool()
    ledger.spawn(store, "fork_and_hold")
    parent = begun(ledger, 1)
    start_pool()
    kill(parent)
    begun(ledger, 2)
    ledger.go()
    wait_until(lambda: store.task_counts_by_state() == {"completed": 1})
    ledger.wait_for("child-ends", 2)


def left(engine: DurableEngine) -> float:
    """How long the only lease still lasts, in seconds."""
    with Monitor(engine.db_path, clock=engine.now) as monitor:
        [lease] = monitor.snapshot(Want(leases=2)).leases
    assert lease.expires_at is not None
    return (lease.expires_at - engine.now()).total_seconds()
