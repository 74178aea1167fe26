"""An exception from `PyThreadState_SetAsyncExc`, as libraries for timeouts send it, harms no other thread."""

import ctypes
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any

import pytest

from dura import DurableEngine
from dura.db.postgres import uninterruptible_commit
from dura.db.postgres.connection import ServerConnection
from dura.db.postgres.connection_pool import ConnectionPool
from dura.db.write_queue import WriteQueue
from support.processes.waiting import wait_until

pytestmark = pytest.mark.server


class TooSlowError(RuntimeError):
    pass


class Caller(ThreadPoolExecutor):
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(1)
        self._monkeypatch = monkeypatch
        self._ident = ctypes.c_ulong(self.submit(threading.get_ident).result())

    def interrupt_after(self, owner: type, name: str) -> None:
        """Interrupt this thread when any thread next returns from the method."""
        method, calls = getattr(owner, name), count()

        def interrupting(*arguments: Any) -> Any:
            result = method(*arguments)
            if next(calls) == 0:
                ctypes.pythonapi.PyThreadState_SetAsyncExc(self._ident, ctypes.py_object(TooSlowError))
            return result

        self._monkeypatch.setattr(owner, name, interrupting)


@pytest.fixture
def caller(engine: DurableEngine, monkeypatch: pytest.MonkeyPatch) -> Iterator[Caller]:
    monkeypatch.setattr(uninterruptible_commit, "_START_SECONDS", 60)
    with Caller(monkeypatch) as thread:
        yield thread


@pytest.fixture
def database(engine: DurableEngine) -> Any:
    return engine.database


def test_an_interrupted_thread_leaves_the_queue(engine: DurableEngine, database: Any, caller: Caller) -> None:
    caller.interrupt_after(WriteQueue, "join")
    with pytest.raises(TooSlowError):
        caller.submit(engine.emit_event, event_name="e").result()
    wait_until(lambda: not database._queue)
    assert caller.submit(engine.emit_event, event_name="e").result().first


def test_the_follower_of_an_interrupted_leader_writes_once(
    engine: DurableEngine, database: Any, caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    join = WriteQueue.join

    def join_and_wait_for_a_follower(queue: WriteQueue, request: Any) -> bool:
        if leads := join(queue, request):
            wait_until(lambda: len(queue) == 2)
        return leads

    with monkeypatch.context() as patch, ThreadPoolExecutor(1) as other:
        patch.setattr(WriteQueue, "join", join_and_wait_for_a_follower)
        caller.interrupt_after(ServerConnection, "commit")
        leader = caller.submit(engine.emit_event, event_name="e")
        wait_until(lambda: database._queue)
        other.submit(engine.spawn_task, name="job", params=0).result()
        assert engine.task_counts_by_state() == {"pending": 1}
        assert isinstance(leader.exception(), TooSlowError)


def test_the_claim_of_an_interrupted_thread_is_given_back(engine: DurableEngine, caller: Caller) -> None:
    engine.spawn_task(name="job", params=0)
    caller.interrupt_after(ServerConnection, "commit")
    with pytest.raises(TooSlowError):
        caller.submit(engine.claim_task, worker_id="w").result()
    wait_until(lambda: engine.task_counts_by_state() == {"pending": 1})


def test_an_interrupted_read_frees_its_connection(
    engine: DurableEngine, database: Any, caller: Caller
) -> None:
    free = database._pool.shares.calls.free.qsize()
    caller.interrupt_after(ConnectionPool, "_put_back")
    with pytest.raises(TooSlowError):
        caller.submit(engine.get_state, namespace="n", key="k").result()
    assert database._pool.shares.calls.free.qsize() == free


def test_a_claim_is_made_if_no_thread_can_start(
    engine: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(uninterruptible_commit, "start_clean_up", lambda *_: None)
    monkeypatch.setattr(uninterruptible_commit, "_START_SECONDS", 0)
    engine.spawn_task(name="job", params=0)
    assert engine.claim_task(worker_id="w") is not None
