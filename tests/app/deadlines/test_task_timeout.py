"""`@app.task(timeout=...)`. A call that must overrun hangs, and one that must not has an hour or never awaits."""

import asyncio
import threading
from contextlib import contextmanager, nullcontext
from functools import wraps

import pytest

from dura import (
    AsyncContext,
    Context,
    Every,
    InvalidValue,
    Limit,
    Rate,
    RetryStrategy,
    TaskFailed,
    raise_if_cancelled,
)
from dura.app.execution.failures import timeouts
from dura.cli import main
from dura.store.claim_state.held_claim import current
from dura.store.scheduling import concurrency_limits
from support.processes.waiting import wait_until

SHORT = 0.02
AT_ONCE = RetryStrategy(kind="fixed", base_seconds=0)


@pytest.fixture(params=["app", "real"], ids=["sandbox", "workers"])
def either(request, server):
    app = request.getfixturevalue(request.param)
    return app, app.workers if request.param == "real" else nullcontext


class Hang:
    """Holds an ordinary function, whose timer only rings when the test says so."""

    def __init__(self):
        self.threads, self.timers, self.go = [], [], threading.Event()

    def here(self):
        self.threads.append(threading.current_thread())
        self.go.wait(60)

    def timer(self, *args):
        self.timers.append(timer := threading.Timer(*args))
        return timer

    def ring(self):
        wait_until(lambda: self.threads)
        (thread := threading.Thread(target=self.timers[0].function)).start()
        thread.join(60)

    def end(self):
        self.go.set()
        for thread in self.threads:
            thread.join(60)


@pytest.fixture
def hang(real, monkeypatch):
    monkeypatch.setattr(timeouts, "Timer", (hang := Hang()).timer)
    yield hang
    hang.end()


class Hooks:
    def __init__(self):
        self.raised, self.ends = [], []

    @contextmanager
    def running(self, ctx):
        try:
            yield
        except Exception as error:
            self.raised.append(type(error))
            raise

    def ended(self, ctx, info, error):
        self.ends.append((info.state, type(error)))


def failure(handle):
    with pytest.raises(TaskFailed) as raised:
        handle.result(60)
    return raised.value


def slow_at_first(app, done):
    @app.task(timeout=SHORT, retry=AT_ONCE, limit=Limit("one"))
    async def job() -> int:
        done.append("began")
        if len(done) == 1:
            try:
                await asyncio.sleep(600)
            finally:
                await asyncio.sleep(0.001)
                done.append("cleaned")
        return 7

    return job


def test_an_async_function_is_cancelled_and_cleans_up_before_its_retry(either, done):
    app, workers = either
    job, hooks = slow_at_first(app, done), app.hook(Hooks())
    with workers():
        assert (handle := job.spawn()).result(60) == 7
    assert (done, hooks.raised) == (["began", "cleaned", "began"], [TimeoutError])
    assert [run.error_class for run in handle.info().runs] == ["builtins.TimeoutError", None]


def test_it_also_works_on_the_loop_of_the_application(real, done):
    job = slow_at_first(real, done)

    async def serve():
        async with real.aworkers():
            return await (await job.aspawn()).aresult(60)

    assert (asyncio.run(serve()), done) == (7, ["began", "cleaned", "began"])


@pytest.mark.parametrize(("give_up_on", "attempts"), [((), 2), (TimeoutError, 1)])
def test_the_last_attempt_shows_where_the_function_waited(app, give_up_on, attempts):
    @app.task(timeout=SHORT, attempts=2, retry=AT_ONCE, give_up_on=give_up_on, deadline="1h")
    async def job() -> None:
        await asyncio.Event().wait()

    error = failure(handle := job.spawn())
    assert (error.kind, error.message) == ("TimeoutError", "task job took longer than its timeout of 0.02 s")
    assert len(handle.info().runs) == attempts
    assert "asyncio.Event().wait()" in handle.info().failure_reason["traceback"]


def test_a_cancellation_that_the_function_repeats_is_still_the_timeout(app):
    @app.task(timeout=SHORT, attempts=1)
    async def job() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            asyncio.current_task().cancel()
            await asyncio.sleep(0)

    assert failure(job.spawn()).kind == "TimeoutError"


def test_a_timeout_error_of_the_function_stays_its_own(app):
    @app.task(timeout="1h", attempts=1)
    async def job() -> None:
        raise TimeoutError("of the bank")

    assert failure(job.spawn()).message == "of the bank"


def test_an_async_function_behind_an_ordinary_decorator_is_retried(real, monkeypatch):
    monkeypatch.setattr(timeouts, "Timer", lambda _, expire: threading.Timer(3600, expire))

    async def job() -> None:
        await asyncio.sleep(600)

    task = real.task(timeout=SHORT, attempts=2, retry=AT_ONCE)(wraps(job)(lambda: job()))
    with real.workers():
        assert failure(handle := task.spawn()).kind == "TimeoutError"
    assert len(handle.info().runs) == 2


@pytest.mark.parametrize("is_generator", [False, True])
def test_one_attempt_keeps_a_timeout_final_and_the_late_result_is_dropped(either, is_generator):
    app, workers = either
    hooks, threads = app.hook(Hooks()), set()

    def ordinary():
        threads.add(threading.current_thread())
        wait_until(lambda: current.get().ended)
        return 7

    def generator():
        yield ordinary()

    job = app.task(timeout=SHORT, attempts=1)(generator if is_generator else ordinary)
    with workers():
        error = failure(handle := job.spawn())
        wait_until(lambda: hooks.raised and hooks.ends)
    for thread in threads - {threading.current_thread()}:
        thread.join(60)
    assert error.message.endswith("took longer than its timeout of 0.02 s")
    assert isinstance(error.__cause__, TimeoutError)
    assert (handle.status(), len(handle.info().runs)) == ("failed", 1)
    assert (hooks.raised, hooks.ends) == ([TimeoutError], [("failed", TimeoutError)])


def hangs_at_first(app, hang, done, **options):
    @app.task(timeout="1h", retry=AT_ONCE, **options)
    def job() -> str:
        done.append("began")
        if len(done) > 1:
            return "new"
        hang.here()
        done.append("ended")
        return "late"

    return job


def wait_for_postponed_retry(handle):
    wait_until(lambda: [run.state for run in handle.info().runs] == ["failed", "sleeping"])


@pytest.mark.parametrize("rate", [None, Rate("api", 2, per="1d")], ids=["plain", "rated"])
def test_an_ordinary_function_is_retried_once_it_has_ended(real, hang, clock, done, rate):
    job = hangs_at_first(real, hang, done, rate=rate)
    with real.workers(2):
        handle = job.spawn()
        hang.ring()
        for _ in range(3):
            wait_for_postponed_retry(handle)
            clock.advance(2)
            wait_until(lambda: handle.info().available_at > clock())
        assert done == ["began"]
        hang.end()
        clock.advance(2)
        assert handle.result(60) == "new"
    assert done == ["began", "ended", "began"]
    assert [run.error_class for run in handle.info().runs] == ["builtins.TimeoutError", None]


def test_the_task_fails_if_its_function_runs_for_ten_more_seconds(real, hang, clock, done, capsys):
    job, hooks = hangs_at_first(real, hang, done), real.hook(Hooks())
    with real.workers(1):
        handle = job.spawn()
        hang.ring()
        wait_for_postponed_retry(handle)
        clock.advance(11)
        error = failure(handle)
        assert (error.kind, done) == ("TimeoutError", ["began"])
        assert "its function is still running" in error.message
        main(["task", real.engine.db_path, handle.task_id])
        assert "! the function" in capsys.readouterr().out
        hang.end()
    assert (handle.status(), hooks.ends) == ("failed", [("failed", TimeoutError)])


@pytest.mark.parametrize(("give_up_on", "attempts"), [((), 3), (TimeoutError, 1)])
def test_a_function_that_stops_at_its_timeout_uses_its_attempts(sandbox, app, done, give_up_on, attempts):
    @app.task(timeout=SHORT, attempts=3, retry=AT_ONCE, give_up_on=give_up_on)
    def job() -> None:
        done.append("began")
        wait_until(raise_if_cancelled)

    assert failure(job.spawn()).message == "task job took longer than its timeout of 0.02 s"
    assert done == ["began"] * attempts


def test_a_hung_function_frees_its_worker_and_slot_and_cannot_touch_its_requeued_task(real, hang, capsys):
    @real.task(timeout="1h", attempts=1, deadline="1d", limit=Limit("one"))
    def job() -> str:
        if hang.threads:
            return "new"
        hang.here()
        return job.spawn().task_id

    with real.workers(1):
        handle = job.spawn()
        hang.ring()
        assert "hang.here()" in handle.info().failure_reason["traceback"]
        assert job.spawn().result(60) == "new"
        main(["why", real.engine.db_path, handle.task_id])
        said = capsys.readouterr().out
        assert ("TimeoutError" in said, "deadline" in said) == (True, False)
        assert main(["requeue", real.engine.db_path, handle.task_id]) == 0
        assert handle.result(60) == "new"
        hang.end()
    assert (handle.result(), sum(real.engine.task_counts_by_state().values())) == ("new", 2)


@pytest.mark.parametrize("kind", ["DeadlineExceeded", None], ids=["deadline", "cancellation"])
def test_an_earlier_end_stands_and_the_worker_goes_on(real, hang, clock, caplog, kind):
    job = real.task(name="job", timeout="1h", deadline=10)(lambda: hang.here())
    other = real.task(name="other")(lambda: 7)
    with real.workers(1):
        handle = job.spawn()
        wait_until(lambda: hang.threads)
        clock.advance(11) if kind else handle.cancel()
        failure(handle)
        hang.ring()
        assert other.spawn().result(60) == 7
        hang.end()
    assert failure(handle).kind == kind
    assert "took longer" not in caplog.text


def test_a_schedule_waits_for_the_function_that_has_overrun(real, hang, clock):
    job = real.task(name="job", timeout="1h", attempts=1)(lambda: hang.here())
    real.add_schedule("sync", Every("1m", overlap="skip"), job)
    clock.advance(60)
    with real.workers(1):
        hang.ring()
        [slot] = real.engine.database.read(concurrency_limits.held_slots)
        assert real.info(slot.task_id).state == "failed"
        hang.end()
        assert real.engine.database.read(concurrency_limits.held_slots) == []


@pytest.mark.parametrize("is_async", [False, True])
def test_the_time_in_the_queue_does_not_count(sandbox, app, is_async):
    def ordinary() -> int:
        return 7

    async def awaiting() -> int:
        return 7

    handle = (
        app.task(timeout="1h", attempts=1)(awaiting if is_async else ordinary).options(delay="1d").spawn()
    )
    sandbox.advance(days=3)
    assert handle.result() == 7


@pytest.mark.parametrize("timeout", [0, -1, "soon", True, float("nan")])
def test_a_wrong_timeout_is_refused(app, timeout):
    with pytest.raises(InvalidValue, match="timeout"):
        app.task(name="job", timeout=timeout)(lambda: None)


def test_a_task_with_a_context_is_refused(app):
    def ordinary(ctx: Context) -> None: ...
    async def awaiting(ctx: AsyncContext) -> None: ...

    for function in (ordinary, awaiting):
        with pytest.raises(InvalidValue, match=r"has a context.*Step\(name, timeout"):
            app.task(timeout=1)(function)
