"""A function that dura has stopped, but that still holds its worker."""

import queue
import threading

import pytest

from dura import Context, Step
from dura.workers.maintenance.stuck_functions import StuckFunctions
from support.pools import hurry
from support.waiting import wait_until

WARNING = "still holds a worker"


@pytest.fixture
def let_time_pass(monkeypatch, clock):
    """Move the clock between two checks of the pool, and wait for the next check."""
    hurry(monkeypatch)
    checks, warn = [], StuckFunctions.warn
    monkeypatch.setattr(StuckFunctions, "warn", lambda watch: checks.append(warn(watch)))

    def wait_for_a_check():
        checks.clear()
        wait_until(lambda: len(checks) >= 2)

    def let_pass(seconds):
        wait_for_a_check()
        clock.advance(seconds)
        wait_for_a_check()

    return let_pass


def test_a_function_that_waits_for_a_stopped_thread_is_reported(real, let_time_pass, caplog):
    results, is_stopped = queue.Queue(), threading.Event()

    def fetch() -> None:
        raise ConnectionError("busy")

    def work(ctx):
        try:
            results.put(ctx.step("page", fetch))
        except BaseException:  # noqa: BLE001 - it would end the thread
            is_stopped.set()

    def crawl(ctx: Context) -> None:
        threading.Thread(target=work, args=[ctx]).start()
        results.get(timeout=600)

    handle = real.task(crawl).spawn()
    with real.workers(1):
        try:
            real.task(lambda: None, name="other").spawn()  # With work to do, the run is not kept in memory.
            wait_until(is_stopped.is_set)
            let_time_pass(19)
            assert WARNING not in caplog.text
            let_time_pass(2)
            [warning] = [text for text in caplog.messages if WARNING in text]
            handle.cancel()
        finally:
            results.put(None)
    assert handle.task_id in warning
    assert f"test_stuck_functions.py:{crawl.__code__.co_firstlineno + 2}" in warning
    assert "`concurrent.futures`" in warning


@pytest.mark.parametrize("cause", ["hook", "step's timeout", "task's timeout"])
def test_slow_hooks_and_timed_out_threads_are_not_reported(real, let_time_pass, caplog, cause):
    arrived, gate = threading.Event(), threading.Event()

    def hang(*_) -> None:
        arrived.set()
        gate.wait(600)

    class SlowHook:
        ended = staticmethod(hang)

    def with_step(ctx: Context) -> None:
        ctx.step(Step("fetch", timeout=0.01, attempts=1), hang)

    if cause == "hook":
        real.hook(SlowHook())
        task = real.task(lambda: None, name="quick")
    elif cause == "step's timeout":
        task = real.task(with_step)
    else:
        task = real.task(lambda: hang(), name="slow", timeout=0.01)
    handle = task.spawn()
    with real.workers(1):
        try:
            wait_until(lambda: arrived.is_set() and handle.status() in ("completed", "failed"))
            let_time_pass(21)
        finally:
            gate.set()
    assert WARNING not in caplog.text
