"""A function that dura has stopped, but that still holds its worker."""

import queue
import threading
from contextlib import suppress
from types import SimpleNamespace

import pytest

from dura import Context, Step
from dura.app.execution.failures.to_settlement import settlement_of
from dura.workers.background.slow_task_report import Activity
from support.processes.patching import replace_function
from support.processes.waiting import wait_until
from support.stores.pools import hurry

WARNING = "still holds a worker"


@pytest.fixture
def let_time_pass(monkeypatch, clock):
    """Move the clock between two checks of the pool, and wait for the next check."""
    hurry(monkeypatch)
    checks, warn = [], Activity.turn
    monkeypatch.setattr(Activity, "turn", lambda watch: checks.append(warn(watch)))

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
        # Only after a timeout does the hook run before the worker is free. The function itself returns then.
        task = real.task(lambda: arrived.wait(600), name="late", timeout=0.01, attempts=1)
    elif cause == "step's timeout":
        task = real.task(with_step)
    else:
        task = real.task(lambda: hang(), name="slow", timeout=0.01, attempts=1)
    handle = task.spawn()
    with real.workers(1):
        try:
            wait_until(lambda: arrived.is_set() and handle.status() in ("completed", "failed"))
            let_time_pass(21)
        finally:
            gate.set()
    assert WARNING not in caplog.text


def test_a_stopped_function_is_not_reported_while_a_step_is_running(real, let_time_pass, caplog):
    arrived, gate, is_stopped = threading.Event(), threading.Event(), threading.Event()

    def upload() -> None:
        arrived.set()
        gate.wait(600)

    def work(ctx):
        with suppress(BaseException):  # The step's result arrives after the function was stopped.
            ctx.step("upload", upload)

    def crawl(ctx: Context) -> None:
        thread = threading.Thread(target=work, args=[ctx])
        thread.start()
        arrived.wait(600)
        try:
            ctx.step("cancel", handle.cancel)
            ctx.step("next", lambda: None)
        finally:
            is_stopped.set()
            thread.join()

    handle = real.task(crawl).spawn()
    with real.workers(1):
        try:
            wait_until(is_stopped.is_set)
            let_time_pass(21)
        finally:
            gate.set()
    assert WARNING not in caplog.text


def test_a_function_that_has_ended_is_not_reported_while_the_store_is_slow(
    real, let_time_pass, caplog, monkeypatch
):
    arrived, gate = threading.Event(), threading.Event()

    def slow_outcome(run):
        arrived.set()
        gate.wait(600)
        return settlement_of(run)

    def crawl(ctx: Context) -> None:
        raise ConnectionError("busy")

    replace_function(settlement_of, slow_outcome, monkeypatch.setattr)
    real.hook(SimpleNamespace(ended=lambda *_: None))  # The claim keeps its run only for such a hook.
    real.task(crawl).spawn()
    with real.workers(1):
        try:
            wait_until(arrived.is_set)
            let_time_pass(21)
        finally:
            gate.set()
    assert WARNING not in caplog.text
