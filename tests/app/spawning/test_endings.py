"""A program can wait for tasks after Ctrl-C has interrupted an earlier wait, in a forked child, and through an outage."""

from __future__ import annotations

import gc
import os
import threading
from weakref import ref

import pytest

from dura import Dura, StoreError
from dura.app.endings import Endings
from support.interrupting import Interrupted
from support.stores import Address
from support.waiting import wait_until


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
    monkeypatch.setattr("dura.app.endings._IDLE_SECONDS", 0.0)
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
    monkeypatch.setattr("dura.app.endings._IDLE_SECONDS", 3600.0)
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
    monkeypatch.setattr("dura.app.endings._IDLE_SECONDS", 0.0)
    app = Dura(ready_store)
    app.endings.future("gone").result(60)
    engine = ref(app.engine)
    app.use(None)
    wait_until(lambda: gc.collect() >= 0 and engine() is None)
