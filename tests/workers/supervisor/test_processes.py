"""A pool of several processes: the workers are divided among them, and processes are replaced, drained and killed."""

import dataclasses
import errno
import multiprocessing.context
import os
import pickle
import re
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from multiprocessing import Pipe, active_children
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine, Heartbeat, InvalidValue, PoolFailed, run_workers
from dura.base.clock import system_clock
from dura.base.system.processes.multiprocessing_children import wait_for_messages
from dura.workers.processes import supervisor
from dura.workers.processes.stop_signals import SignalCounter
from dura.workers.processes.supervisor import BEAT, Child, _obey, partition, run_child
from dura.workers.processes.supervisor_protocol import Supervision
from support.processes.waiting import (
    kill,
    wait_until,
)
from support.stores.stores import Address, plain, rows
from workers.handlers.options import options_of
from workers.handlers.pool_program import HANDLERS, WithoutLock, pid
from workers.handlers.program import Ledger

pytestmark = pytest.mark.slow

KILLED_IN_WORDS = "has ended with exit code 1" if sys.platform == "win32" else "was ended by SIGKILL"


class Pool:
    """A pool of two processes in a thread of its own, stopped at the end of the test."""

    def __init__(self, engine: DurableEngine, **options: Any) -> None:
        self.stop = threading.Event()
        self.failure: Exception | None = None
        options = {"handlers": HANDLERS, "worker_count": 2, "processes": 2, **options}
        self.thread = threading.Thread(
            target=self._run,
            args=(engine,),
            kwargs={"handle_signals": False, "stop_event": self.stop, **options},
        )
        self.thread.start()

    def _run(self, engine: DurableEngine, **options: Any) -> None:
        try:
            run_workers(engine, **options)
        except PoolFailed as failure:
            self.failure = failure

    def end(self) -> None:
        self.stop.set()
        self.thread.join(60)
        assert not self.thread.is_alive()
        assert active_children() == []


@pytest.fixture
def pool(store: DurableEngine) -> Iterator[Callable[..., Pool]]:
    pools: list[Pool] = []

    def start(**options: Any) -> Pool:
        pools.append(Pool(store, **options))
        return pools[-1]

    yield start
    for each in pools:
        each.end()


@pytest.mark.parametrize(
    ("priorities", "shares"),
    [
        ([None] * 8, [[None] * 3, [None] * 3, [None] * 2]),
        ([5, 5, None, None, None], [[5, None], [5, None], [None]]),
        ([1, 1, 1, 7, 7, 7, None], [[1, 7, None], [1, 7], [1, 7]]),
    ],
)
def test_workers_of_each_lane_are_divided_evenly(
    store: DurableEngine, priorities: list[int | None], shares: list[list[int | None]]
) -> None:
    parts = partition(options_of(store, {"pid": pid}), priorities, 3, 1.0)
    assert [pickle.loads(part).priorities for part in parts] == shares


def test_what_cannot_be_sent_to_another_process_is_refused_by_name(
    store: DurableEngine, path: Address
) -> None:
    run = partial(run_workers, worker_count=2, processes=2, handle_signals=False)
    with pytest.raises(
        InvalidValue, match=r"the handler of 'odd' cannot be sent to another process .*lambda"
    ):
        run(store, handlers={"pid": pid, "odd": lambda *_: None})
    with pytest.raises(InvalidValue, match=r"the handler of 'bound' cannot be .*must be a function defined"):
        run(store, handlers={"bound": partial(min, threading.Lock())})
    clocked = DurableEngine(path, clock=lambda: system_clock())
    with pytest.raises(InvalidValue, match="the engine's clock cannot be sent to another process"):
        run(clocked, handlers={"pid": pid})
    clocked.close()
    assert active_children() == []


@pytest.mark.parametrize("count", [0, 3, True, 1.5])
def test_a_wrong_number_of_processes_is_refused(store: DurableEngine, count: Any) -> None:
    with pytest.raises(InvalidValue, match="processes"):
        run_workers(store, handlers={"pid": pid}, worker_count=2, processes=count, handle_signals=False)


def test_each_process_has_worker_ids_of_its_own_and_stops_by_the_event(
    store: DurableEngine, path: Address, pool: Callable[..., Pool], ledger: Ledger
) -> None:
    held = [ledger.spawn(store) for _ in range(2)]
    asked = ledger.spawn(store, "pid")
    threads = set(threading.enumerate())
    running = pool()
    ledger.wait_for("begins", 2)
    workers = {
        row[0].partition("~")[0] for row in rows(path, "SELECT claimed_by FROM runs WHERE state = 'running'")
    }
    children = {child.pid for child in active_children()}
    assert workers == {f"{socket.gethostname()}:{child}:worker_0" for child in children}
    ledger.go()
    wait_until(lambda: store.get_task(asked).state == "completed")
    assert store.get_task(asked).result in children
    running.end()
    assert [store.get_task(task).result for task in held] == ["attempt 1"] * 2
    assert os.getpid() not in children
    assert set(threading.enumerate()) <= threads
    store.close()
    assert not Path(f"{path}-wal").exists()


@pytest.mark.sqlite
@pytest.mark.posix(reason="Windows has neither fork nor SIGTERM between processes")
def test_signals_end_the_programs_and_children_that_handlers_start(
    store: DurableEngine, pool: Callable[..., Pool]
) -> None:
    tasks = [store.spawn_task(name=name, params=None) for name in ("start_a_program", "end_a_child")]
    pool()
    wait_until(lambda: store.task_counts_by_state() == {"completed": 2})
    assert [store.get_task(task.task_id).result for task in tasks] == [-signal.SIGTERM] * 2


def test_a_killed_process_is_replaced_and_its_run_keeps_its_attempt(
    store: DurableEngine,
    path: Address,
    pool: Callable[..., Pool],
    ledger: Ledger,
    caplog: pytest.LogCaptureFixture,
) -> None:
    task = ledger.spawn(store, max_attempts=1)
    pool(claim_timeout_secs=3600.0)
    victim = ledger.wait_for("begins")
    kill(victim)
    wait_until(lambda: f"(pid {victim}) {KILLED_IN_WORDS}" in caplog.text)
    assert store.get_task(task).state == "running"
    with plain(path) as other:
        other.execute("UPDATE runs SET claim_expires_at = started_at WHERE state = 'running'")
    ledger.wait_for("begins", 2)
    ledger.go()
    wait_until(lambda: store.get_task(task).state == "completed")
    assert store.get_task(task).result == "attempt 1"
    assert ledger.lines() == ["first", "begins", "begins", "ends"]
    assert f"(pid {victim}) {KILLED_IN_WORDS}. A new process starts at once" in caplog.text
    wait_until(lambda: len(active_children()) == 2)


def pauses(lifetimes: list[float], *, were_ready: bool = False) -> list[float]:
    """The pause after each of some processes that follow each other."""
    child, found = Child(0, b""), []
    for seconds in lifetimes:
        child.ready_at, ended_at = child.due if were_ready else None, child.due + seconds
        child = child.successor(ended_at)
        found.append(child.due - ended_at)
    return found


def test_pauses_between_processes_that_do_not_last_grow_and_are_bounded() -> None:
    assert pauses([0] * 8 + [3600] * 2) == [0, 1, 2, 4, 8, 16, 30, 30, 0, 0]


def test_processes_that_tasks_keep_killing_are_replaced_within_a_second() -> None:
    assert pauses([0] * 5, were_ready=True) == [0, 1, 1, 1, 1]


_FRAIL = """
import pathlib
from workers.handlers.pool_program import pid
if pathlib.Path({flag!r}).exists():
    raise ImportError("the flag is there")
def frail(engine, task):
    return pid(engine, task)
"""


@pytest.fixture
def frail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A handler whose module cannot be imported any more once tmp_path/broken exists."""
    (tmp_path / "frail_module.py").write_text(_FRAIL.format(flag=str(tmp_path / "broken")))
    monkeypatch.syspath_prepend(str(tmp_path))
    import frail_module  # type: ignore[import-not-found]

    return frail_module.frail


@pytest.mark.sqlite
def test_a_process_that_cannot_import_the_handlers_fails_the_pool_and_says_why(
    tmp_path: Path, pool: Callable[..., Pool], frail: Any
) -> None:
    (tmp_path / "broken").touch()
    running = pool(handlers={"frail": frail})
    wait_until(lambda: running.failure is not None)
    assert re.search(
        r"process 0 of the pool .* before it was ready: ImportError: the flag is there", str(running.failure)
    )


@pytest.mark.sqlite
def test_a_process_that_cannot_take_its_lock_fails_the_pool_and_says_why(store: DurableEngine) -> None:
    running = Pool(WithoutLock(store.db_path))
    try:
        wait_until(lambda: running.failure is not None)
    finally:
        running.end()
    assert "before it was ready: StoreError: no session for the lock" in str(running.failure)


def test_a_system_without_room_for_a_process_fails_the_pool(
    pool: Callable[..., Pool], monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_room(*_: object) -> None:
        raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    monkeypatch.setattr(multiprocessing.context.SpawnProcess, "start", no_room)
    running = pool()
    wait_until(lambda: running.failure is not None)
    assert str(running.failure) == (
        "process 0 of the pool (not running) cannot be started: [Errno 11] Resource temporarily unavailable"
    )


@pytest.mark.sqlite
def test_a_pool_whose_processes_cannot_be_replaced_drains_and_fails(
    store: DurableEngine,
    tmp_path: Path,
    pool: Callable[..., Pool],
    ledger: Ledger,
    frail: Any,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO", "dura.workers")
    monkeypatch.setattr(supervisor, "_MIN_RESTART_DELAY_SECONDS", 0.01)
    monkeypatch.setattr(supervisor, "_FAILED_STARTS", 2)
    task = ledger.spawn(store)
    running = pool(handlers={**HANDLERS, "frail": frail}, worker_count=3)
    holder = ledger.wait_for("begins")
    wait_until(lambda: caplog.text.count("is ready") == 2)
    (tmp_path / "broken").touch()
    [other] = {child.pid or 0 for child in active_children()} - {holder}
    kill(other)
    wait_until(lambda: "stopping 1 process" in caplog.text)
    ledger.go()
    wait_until(lambda: running.failure is not None)
    assert "ImportError: the flag is there" in str(running.failure)
    assert caplog.text.count("before it was ready: ImportError") == 1
    assert store.get_task(task).state == "completed"


@pytest.mark.sqlite
def test_a_process_that_hangs_past_the_grace_is_killed_and_named(
    store: DurableEngine,
    pool: Callable[..., Pool],
    ledger: Ledger,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(supervisor, "_EXIT_SECONDS", 0.5)
    task = ledger.spawn(store, "hold_the_interpreter")
    running = pool(shutdown_grace_secs=0.1)
    hung = ledger.wait_for("begins")
    running.end()
    assert f"process 0 of the pool (pid {hung}) did not exit in time and is being killed" in caplog.text
    assert store.get_task(task).state == "running"


@pytest.mark.sqlite
def test_the_parent_beats_for_processes_whose_workers_are_alive(pool: Callable[..., Pool]) -> None:
    beats = iter(range(10**9))
    heartbeat = Heartbeat(clock=lambda: float(next(beats)))
    pool(heartbeat=heartbeat, poll_interval=0.02)
    wait_until(lambda: heartbeat._latest >= 3)


def test_a_process_whose_workers_hang_reports_no_beat(
    store: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "_BEAT_SECONDS", 0.02)
    ours, theirs = Pipe()
    options = dataclasses.replace(
        options_of(store), heartbeat=Heartbeat(), supervision=Supervision(30, print)
    )
    parent = (
        0 if sys.platform == "win32" else os.getppid()
    )  # Windows relies on the pipe, and Wine lacks the call.
    child = threading.Thread(target=_obey, args=(theirs, parent, options, SignalCounter(), 1.0))
    child.start()
    assert options.heartbeat is not None
    assert not ours.poll(0.2)
    options.heartbeat.beat()
    assert ours.poll(60)
    assert ours.recv() == BEAT
    assert not ours.poll(0.2)
    ours.close()
    child.join(60)
    assert options.stop_event.is_set()
    theirs.close()


@pytest.mark.sqlite
def test_a_process_whose_parent_is_killed_while_it_starts_exits(
    store: DurableEngine, capfd: pytest.CaptureFixture[str]
) -> None:
    [share] = partition(options_of(store, handlers=HANDLERS), [None], processes=1, grace=1.0)
    parents_end, childs_end = Pipe()
    parents_end.close()
    child = multiprocessing.get_context("spawn").Process(
        target=run_child, args=(childs_end, os.getpid(), share)
    )
    child.start()
    childs_end.close()
    child.join(60)
    assert child.exitcode == 0
    assert "Traceback" not in capfd.readouterr().err


def test_the_parent_can_wait_for_no_pipe_and_for_more_than_windows_waits_for_at_once() -> None:
    began = time.monotonic()
    wait_for_messages([], 0.1)
    assert time.monotonic() - began > 0.05
    pipes = [Pipe() for _ in range(70)]
    pipes[-1][1].send(BEAT)
    wait_for_messages([ours for ours, _ in pipes], 600)
    assert pipes[-1][0].recv() == BEAT
    for ours, theirs in pipes:
        ours.close()
        theirs.close()
