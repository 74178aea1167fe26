"""Steps on threads that the function starts, and steps that exceed their timeout: none runs twice, and nothing hangs."""

import logging
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from dura import Context, Dura, DurableEngine, Step
from dura.testing import Sandbox
from dura.workers.pool import prepare_pool
from dura.workers.pool_state import PoolState
from support.processes.waiting import wait_until
from support.stores.pools import always_park
from support.stores.stores import Address, lock_out


@pytest.fixture
def store(path: Address) -> Iterator[Dura]:
    """An application with a real clock."""
    app = Dura(path)
    yield app
    assert app.engine.check() == ()


def test_a_step_in_progress_is_kept_when_one_on_another_thread_fails(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    charging, failed = threading.Event(), threading.Event()

    @app.task
    def job(ctx: Context) -> list[str]:
        with ThreadPoolExecutor(2) as pool:
            return [
                each.result()
                for each in [pool.submit(ctx.step, "charge", charge), pool.submit(ctx.step, "call", call)]
            ]

    def charge() -> str:
        done.append("charge")
        charging.set()
        assert failed.wait(60)
        return "charged"

    def call() -> str:
        assert charging.wait(60)
        if not failed.is_set():
            failed.set()
            raise ConnectionError("away")
        return "called"

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert handle.result() == ["charged", "called"]
    assert done == ["charge"]


def test_a_worker_goes_on_after_its_task_was_cancelled_during_two_steps(store: Dura) -> None:
    both, cancelled = threading.Barrier(3), threading.Event()

    @store.task
    def job(ctx: Context) -> None:
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda name: ctx.step(name, step), ["one", "two"]))

    @store.task
    def other() -> str:
        return "other"

    def step() -> None:
        both.wait(60)
        assert cancelled.wait(60)

    with store.workers(1):
        handle = job.spawn()
        both.wait(60)
        store.engine.cancel_task(handle.task_id, undo=False)
        cancelled.set()
        assert other.spawn().result(timeout=60) == "other"


def test_a_step_that_returns_while_its_timeout_is_noted_is_tried_again(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    returned = threading.Event()

    class Noted(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if "attempt 1 of 5" in record.getMessage():
                noted.set()
                # Long enough for the function's thread to go on, if nothing holds it.
                returned.wait(0.2)

    @app.task
    def job(ctx: Context) -> str:
        # The second call has time, however busy the machine is.
        return ctx.step(Step("call", timeout=60 if done else 0.01), call)

    def call() -> str:
        done.append("call")
        assert noted.wait(60)
        return "here"

    noted, handler, logger = threading.Event(), Noted(), logging.getLogger("dura.app")
    logger.addHandler(handler)
    try:
        handle = job.spawn()
        sandbox.advance(minutes=1)
    finally:
        logger.removeHandler(handler)
    assert handle.result() == "here"
    assert done == ["call"] * 2


def test_a_timeout_waits_for_steps_on_other_threads(store: Dura, done: list[object]) -> None:
    hangs, over = threading.Event(), threading.Event()

    @store.task
    def job(ctx: Context) -> list[str]:
        with ThreadPoolExecutor(2) as pool:
            charged, called = (
                pool.submit(ctx.step, "charge", charge),
                pool.submit(ctx.step, Step("call", timeout=60 if "call" in done else 0.05), call),
            )
            return [charged.result(), called.result()]

    def charge() -> str:
        done.append("charge")
        # The call's second attempt would be a second after its first.
        over.wait(2)
        return "charged"

    def call() -> str:
        done.append("call")
        if done.count("call") == 1:
            hangs.wait(60)
        else:
            over.set()
        return "called"

    with store.workers(1):
        assert job.spawn().result(timeout=60) == ["charged", "called"]
        hangs.set()
        wait_until(lambda: done.count("charge") == 1)


def test_a_timeout_that_comes_after_its_task_does_not_disturb_the_next_one(
    store: Dura, done: list[object]
) -> None:
    began, release = threading.Event(), threading.Event()

    @store.task
    def leaves_a_step(ctx: Context) -> None:
        pool.submit(ctx.step, Step("call", timeout=0.1), hang)
        assert began.wait(60)

    @store.task
    def following() -> None:
        done.append("runs")
        wait_until(lambda: not any(isinstance(each, threading.Timer) for each in threading.enumerate()))

    def hang() -> None:
        began.set()
        release.wait(60)

    with ThreadPoolExecutor(1) as pool, store.workers(1):
        leaves_a_step.spawn()
        following.spawn().result(timeout=60)
        release.set()
    assert done == ["runs"]


def test_no_step_begins_while_the_run_is_parked(store: Dura, done: list[object]) -> None:
    @store.task
    def job(ctx: Context, number: int) -> None:
        with ThreadPoolExecutor(4) as pool:
            steps = [pool.submit(ctx.step, f"step {each}", done.append, (number, each)) for each in range(8)]
            ctx.sleep("pause", 0.001)
            for step in steps:
                step.result()

    with store.workers(4):
        for handle in [job.spawn(number) for number in range(30)]:
            handle.result(timeout=60)
    assert len(done) == len(set(done)) == 240


def test_a_step_that_fails_while_another_thread_begins_to_wait_is_tried_again(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    requesting = threading.Event()

    @app.task
    def job(ctx: Context) -> str:
        requesting.clear()
        with ThreadPoolExecutor(1) as pool:
            requested = pool.submit(ctx.step, "request", request)
            assert requesting.wait(60)
            answer: str = ctx.wait_for_event("response", str)
            requested.result()
            return answer

    def request() -> None:
        done.append("request")
        requesting.set()
        # Long enough for the wait to begin, if nothing holds it.
        threading.Event().wait(0.2)
        if len(done) == 1:
            raise ConnectionError("away")
        app.emit("response", "here")

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert handle.result() == "here"
    assert done == ["request"] * 2


def test_a_function_does_not_see_that_the_store_is_locked(
    path: Address, done: list[object], caplog: pytest.LogCaptureFixture
) -> None:
    app = Dura(path)
    app.use(DurableEngine(app.path, busy_timeout_ms=20))
    lock = ExitStack()

    @app.task
    def job(ctx: Context) -> bool:
        done.append("runs")
        if len(done) == 1:
            lock.push(lock_out(path))
        try:
            return bool(ctx.wait_for_event("go", bool))
        except Exception:
            done.append("seen")
            raise

    handle, patient = job.spawn(), DurableEngine(app.path)
    with caplog.at_level(logging.INFO, "dura.app"), app.workers(1):
        wait_until(lambda: f"{handle.task_id} stopped: " in caplog.text)
        lock.close()
        wait_until(lambda: handle.status() == "sleeping" and len(done) > 1)
        patient.emit_event(event_name="go", payload=True)
        assert handle.result(timeout=60)
    patient.close()
    assert "seen" not in done
    assert app.engine.check() == ()


def test_a_function_does_not_fail_because_the_store_is_locked_when_it_returns(
    path, done, monkeypatch
) -> None:
    always_park(monkeypatch)
    app = Dura(path)
    app.use(DurableEngine(app.path, busy_timeout_ms=20))

    @app.task(attempts=1)
    def job(ctx: Context) -> str:
        done.append("runs")
        if len(done) == 1:
            ctx.step("dropped later", str)
            ctx.sleep("pause", 0.001)
        ctx.step("kept", str)
        threading.Timer(0.3, lock_out(path).close).start()
        return "ended"

    handle = job.spawn()
    with app.workers(1):
        assert handle.result(timeout=60) == "ended"
    assert done == ["runs"] * 2


def test_a_result_is_kept_when_the_store_was_locked_for_longer_than_the_lease(
    path: Address, done: list[object]
) -> None:
    app, stop = Dura(path), threading.Event()
    app.use(DurableEngine(app.path, busy_timeout_ms=20))

    @app.task
    def job(ctx: Context) -> None:
        ctx.step("charge", charge)
        stop.set()

    def charge() -> None:
        done.append("charge")
        if len(done) > 1:
            return
        threading.Timer(1.5, lock_out(path).close).start()

    handle = job.spawn()
    options = PoolState(
        engine=app.engine, handlers=app.handlers(), concurrency=1, stop_event=stop, claim_timeout_secs=0.2
    )
    run = prepare_pool(options, 1, handle_signals=False)
    run()
    assert handle.status() == "completed"
    assert done == ["charge"]
