"""`raise_if_cancelled` in a handler of the engine."""

import threading
from contextlib import contextmanager, suppress

import pytest

from dura import raise_if_cancelled, run_workers
from dura.app.execution.failures import cancellation
from support.processes.waiting import wait_until
from support.stores.pools import hurry


@pytest.fixture(autouse=True)
def _hurried(monkeypatch):
    hurry(monkeypatch)
    monkeypatch.setattr(cancellation, "_READ_SECONDS", 0)


@contextmanager
def working(engine, handler):
    stop = threading.Event()
    options = {"handlers": {"job": handler}, "worker_count": 1, "stop_event": stop, "handle_signals": False}
    pool = threading.Thread(target=run_workers, args=[engine], kwargs=options)
    pool.start()
    try:
        yield
    finally:
        stop.set()
        pool.join()


def test_a_cancellation_ends_a_handler_that_catches_exceptions(engine, caplog):
    seen = []

    def check():
        with suppress(Exception):
            raise_if_cancelled()

    def export():
        check()
        seen.append("began")
        try:
            wait_until(check)
        except BaseException as error:
            seen.append(type(error).__name__)
            raise

    task_id = engine.spawn_task(name="job", params=None).task_id
    with working(engine, lambda _, task: engine.checkpoint(task_id=task_id, step_name="export", fn=export)):
        wait_until(lambda: seen)
        engine.cancel_task(task_id)
        wait_until(lambda: len(seen) == 2)
    assert seen == ["began", "WorkCancelled"]
    assert engine.get_task(task_id).state == "cancelled"
    assert "failed" not in caplog.text


def test_a_takeover_does_not_end_a_handler(engine, clock):
    seen, is_taken_over = [], threading.Event()

    def handler(engine, task):
        seen.append("began")
        wait_until(is_taken_over.is_set)
        raise_if_cancelled()
        seen.append("finished")

    engine.spawn_task(name="job", params=None)
    with working(engine, handler):
        wait_until(lambda: seen)
        clock.advance(3600)
        # On PostgreSQL, a claim passes over the task while one of the pool's own jobs has locked it.
        wait_until(lambda: engine.claim_task(worker_id="other"))
        is_taken_over.set()
        wait_until(lambda: len(seen) == 2)
    assert seen == ["began", "finished"]
