"""A program can wait for tasks after Ctrl-C has interrupted an earlier wait, in a forked child, and through an outage."""

import asyncio
import gc
import os
import subprocess
import sys
import threading
from weakref import ref

import pytest

from dura import Dura, StoreError
from dura.app.client import wait_for_result
from dura.app.client.completion_watcher import Endings
from support.processes.interrupting import Interrupted
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.stores import Address

FORKS_IN_AN_IMPORT = """
import os, signal, sys, threading, time
from dura import Dura, EventTimeout

handle = Dura(sys.argv[1]).task(name="job")(lambda: None).spawn()
importing, forking = threading.Event(), threading.Event()

def hold_first_import(event, arguments):
    if event == "exec" and not importing.is_set():
        importing.set()
        forking.wait()
        time.sleep(0.1)

sys.addaudithook(hold_first_import)
os.register_at_fork(before=forking.set)
threading.Thread(target=handle.info).start()
assert importing.wait(20)
if os.fork() == 0:
    signal.alarm(20)
    try:
        handle.result(0)
    except EventTimeout:
        os._exit(0)
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


# Python only reports an interrupt in what it calls when a thread is freed.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_wait_that_is_interrupted_anywhere_prevents_no_later_one(path: Address) -> None:
    app = Dura(path)
    app.emit("unrelated")
    point, made = 1, Interrupted(int)
    while not made.points_left:
        endings = Endings(app.engine)
        made = Interrupted(lambda endings=endings: endings.future("interrupted"), point)  # type: ignore[misc]
        # A task that does not exist counts as ended.
        assert endings.future("next").result(60) is None, made.where
        endings.end_with(set())  # The set is collected at once, so no idle thread keeps descriptors open.
        point += 1
    assert point > 10


@pytest.mark.posix(reason="Windows has no fork")
def test_a_child_that_is_forked_while_the_store_is_watched_can_wait(path: Address) -> None:
    app = Dura(path)
    endings = Endings(app.engine)
    endings.future("first").result(60)
    with endings._lock:
        child = os.fork()
        if child == 0:
            threading.Timer(60, os._exit, (1,)).start()
            os._exit(0 if endings.future("next").result(60) is None else 2)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


@pytest.mark.parametrize("gives_up", [False, True])
def test_an_outage_is_logged_and_waited_out_only_while_somebody_waits(engine, monkeypatch, caplog, gives_up):
    monkeypatch.setattr("dura.app.client.completion_watcher._IDLE_SECONDS", 0.0)
    reads, fails = threading.Event(), threading.Event()
    read = engine.database.read_without_snapshot

    def read_in_outage(function):
        if reads.is_set():
            return read(function)
        reads.set()
        assert fails.wait(60)
        raise StoreError("the server cannot be used", path=engine.db_path)

    monkeypatch.setattr(engine.database, "read_without_snapshot", read_in_outage)
    endings = Endings(engine)
    ended = endings.future("gone")
    assert reads.wait(60)
    watcher = endings._watcher
    if gives_up:
        ended.cancel()
    fails.set()
    watcher.join(60)
    assert (watcher.is_alive(), ended.done()) == (False, True)
    assert ("cannot check whether the awaited tasks have ended" in caplog.text) is not gives_up


def test_a_collected_application_frees_its_engine_without_an_idle_time(ready_store, monkeypatch):
    monkeypatch.setattr("dura.app.client.completion_watcher._IDLE_SECONDS", 3600.0)
    app = Dura(ready_store)
    app.endings.future("gone").result(60)
    engine = ref(app.engine)
    del app
    wait_until(lambda: gc.collect() >= 0 and engine() is None)


def test_a_wait_outlives_its_application(ready_store):
    app = Dura(ready_store)
    engine, collected = app.engine, ref(app)
    task_id = engine.spawn_task(name="job", params=None).task_id
    ended, watcher = app.endings.future(task_id), app.endings._watcher
    del app
    gc.collect()
    assert collected() is None
    engine.cancel_task(task_id)
    assert ended.result(60) is None
    watcher.join(60)
    assert not watcher.is_alive()


def test_an_application_does_not_keep_an_engine_that_was_replaced(ready_store, monkeypatch):
    monkeypatch.setattr("dura.app.client.completion_watcher._IDLE_SECONDS", 0.0)
    app = Dura(ready_store)
    app.endings.future("gone").result(60)
    engine = ref(app.engine)
    app.use(None)
    wait_until(lambda: gc.collect() >= 0 and engine() is None)


@pytest.mark.posix(reason="Windows has no fork")
def test_a_child_that_is_forked_while_a_thread_loads_a_part_of_dura_can_wait(tmp_path):
    subprocess.run([sys.executable, "-c", FORKS_IN_AN_IMPORT, tmp_path / "store.db"], check=True)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_wait_after_a_requeue_is_not_answered_by_a_read_from_before_it(real, monkeypatch, is_async):
    handle = real.task(name="job")(lambda: None).spawn()
    handle.cancel()
    has_read, read = threading.Event(), real.engine.database.read_without_snapshot

    def read_until_second_wait(query):
        found = read(query)
        if not has_read.is_set():
            has_read.set()
            wait_until(lambda: len(real.endings._waiting[handle.task_id]) == 2)
        return found

    async def wait_again():
        first = asyncio.wrap_future(real.endings.future(handle.task_id))
        assert has_read.wait(60)
        real.engine.requeue_task(handle.task_id)
        second = asyncio.Future() if is_async else real.endings.future(handle.task_id)
        if is_async:
            real.endings.add([(handle.task_id, second)])
        await first
        await asyncio.wrap_future(real.endings.future("gone"))  # The watcher has finished another check.
        assert not second.done()
        handle.cancel()
        await asyncio.wrap_future(second)

    monkeypatch.setattr(real.engine.database, "read_without_snapshot", read_until_second_wait)
    asyncio.run(wait_again())


@pytest.mark.parametrize("is_async", [False, True])
def test_a_requeue_just_after_the_end_was_noticed_makes_the_caller_wait_on(real, monkeypatch, is_async):
    handle = real.task(name="job")(lambda: 7).spawn()
    handle.cancel()
    read = wait_for_result._outcome

    def requeue_first(awaited):
        monkeypatch.setattr(wait_for_result, "_outcome", read)
        real.engine.requeue_task(handle.task_id)
        outcome = read(awaited)
        real.engine.complete_run(run_id=claim(real.engine).run_id, result=7)
        return outcome

    monkeypatch.setattr(wait_for_result, "_outcome", requeue_first)
    assert (asyncio.run(handle.aresult()) if is_async else handle.result()) == 7


def test_a_stream_of_an_id_that_the_store_refuses_holds_up_no_other_wait(real):
    futures = [real.endings.future("a\0b", 0), real.endings.future("gone")]
    assert [each.result(20) for each in futures] == [None, None]


def test_an_unexpected_error_does_not_end_the_thread_that_watches(real, monkeypatch, caplog):
    monkeypatch.setattr("dura.app.client.completion_watcher._POLL_SECONDS", 0.0)
    monkeypatch.setattr("dura.app.client.completion_watcher._WAIT_SECONDS", 0.01)
    errors, read = [MemoryError("no room")], real.engine.database.read_without_snapshot

    def fail_once(query):
        if errors:
            raise errors.pop()
        return read(query)

    monkeypatch.setattr(real.engine.database, "read_without_snapshot", fail_once)
    assert real.endings.future("gone").result(20) is None
    assert "no room" in caplog.text
