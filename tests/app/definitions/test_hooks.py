"""Hooks around spawns, runs and steps, and after a task has ended."""

import asyncio
import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from types import SimpleNamespace
from typing import Any

import pytest

from dura import (
    AsyncContext,
    Context,
    Dura,
    DurableEngine,
    GiveUp,
    Hooks,
    InvalidValue,
    RetryAfter,
    Step,
    StepFailed,
    Transaction,
    current_context,
)
from dura.app.execution.failures import to_settlement
from dura.testing import Sandbox
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import Address

tenant: ContextVar[str | None] = ContextVar("tenant", default=None)


class Recorder(Hooks):
    """Notes each call when it is over, with the exception that it got."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.errors: list[BaseException | None] = []

    @contextmanager
    def _around(self, what: str) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self.calls.append(f"{what}: {type(error).__name__}")
            raise
        self.calls.append(what)

    def spawning(self, spawn: Any) -> Any:
        return self._around(f"spawn {spawn.count} {spawn.name}")

    def running(self, ctx: Any) -> Any:
        return self._around(f"run {ctx.name}")

    def stepping(self, ctx: Any, step: Any) -> Any:
        return self._around(f"step {step.name}")

    def ended(self, ctx: Any, info: Any, error: BaseException | None) -> None:
        self.calls.append(f"{info.state} {ctx.name}")
        self.errors.append(error)


@pytest.fixture
def seen(app: Dura) -> Recorder:
    app.hook(recorder := Recorder())
    return recorder


def hook(app: Dura, method: str) -> Any:
    """A decorator that makes a generator the only method of a hook."""
    return lambda generator: app.hook(SimpleNamespace(**{method: generator}))


def fail(*_: object) -> None:
    raise ConnectionError("away")


def logged(caplog: pytest.LogCaptureFixture) -> list[str]:
    """The classes of the exceptions that were logged as errors."""
    errors = [each for each in caplog.records if each.levelno >= logging.ERROR]
    return [each.exc_info[0].__name__ if each.exc_info else each.getMessage() for each in errors]


# --- what is called -------------------------------------------------------------------------------------------------------


@both_kinds
def test_replay_calls_only_the_hook_of_the_run(
    app: Dura, sandbox: Sandbox, seen: Recorder, kind: str
) -> None:
    child = app.task(name="child", queue="other")(lambda item: None)

    def book(tx: Transaction) -> None:
        tx.spawn(child.options(delay="1d"), 0)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("a", str)
        await ctx.spawn(child.options(delay="1d"), 0)
        await ctx.transaction("book", book)
        await ctx.sleep("nap", 1)
        await ctx.map("all", child, [1, 2])

    job.spawn()
    sandbox.advance(1)
    assert seen.calls == [
        *("spawn 1 job", "step a", "spawn 1 child", "spawn 1 child", "step book", "run job"),
        *("spawn 2 child", "run job", *("run child", "completed child") * 2),
        *("run job", "completed job"),
    ]
    assert seen.errors == [None] * 3


@both_kinds
def test_a_spawn_that_a_retried_step_skips_is_seen_once(
    app: Dura, sandbox: Sandbox, seen: Recorder, kind: str
) -> None:
    app.repeat_spawns = False
    child = app.task(name="child")(lambda: None)

    def call() -> None:
        child.spawn()
        if current_context().current_step.attempt == 1:
            fail()

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("call", call)

    job.spawn()
    sandbox.advance(hours=1)
    assert [seen.calls.count(each) for each in ("spawn 1 child", "completed child", "completed job")] == [
        1
    ] * 3


async def test_spawning_has_the_variables_of_the_caller_and_then_the_id(
    app: Dura, done: list[object]
) -> None:
    job = app.task(name="job", queue="mail")(lambda: None)

    @hook(app, "spawning")
    def _(spawn: Any) -> Iterator[None]:
        spawn.meta["tenant"] = tenant.get()
        yield
        done.append((spawn.name, spawn.queue, spawn.task_id))

    tenant.set("acme")
    handles = [job.spawn(), await job.aspawn()]
    with app.transaction() as tx:
        handles.append(tx.spawn(job))
    assert done == [("job", "mail", handle.task_id) for handle in handles]
    assert [handle.info().meta for handle in handles] == [{"tenant": "acme"}] * 3


@both_kinds
def test_spawning_in_a_task_has_the_variables_of_the_call(app: Dura, done: list[object], kind: str) -> None:
    child = app.task(name="child")(lambda item: None)

    @hook(app, "spawning")
    def _(spawn: Any) -> Iterator[None]:
        done.append(tenant.get())
        yield

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        tenant.set("one")
        await ctx.spawn(child, 0)
        tenant.set("many")
        await ctx.map("all", child, [1, 2])

    job.spawn().result()
    assert done == [None, "one", "many"]


def test_schedules_and_the_engine_spawn_without_hooks(app: Dura, sandbox: Sandbox, seen: Recorder) -> None:
    app.schedule("hourly", "1h", app.task(name="job")(lambda: None))
    app.engine.spawn_task(name="job", params={})
    sandbox.advance(hours=1)
    assert seen.calls == ["run job", "completed job"] * 2


def test_first_hook_is_the_outermost(app: Dura, done: list[object]) -> None:
    for name in "ab":

        @hook(app, "running")
        def _(ctx: Any, name: str = name) -> Iterator[None]:
            done.append(f"{name} begins")
            yield
            done.append(f"{name} ends")

    app.task(name="job")(lambda: done.append("job")).spawn().result()
    assert done == ["a begins", "b begins", "job", "b ends", "a ends"]


@pytest.mark.parametrize(
    "wrong",
    [object(), Recorder, SimpleNamespace(ended=asyncio.sleep), SimpleNamespace(ended=lambda: (yield))],
)
def test_what_cannot_work_as_a_hook_is_refused(app: Dura, wrong: object) -> None:
    with pytest.raises(InvalidValue, match="hook"):
        app.hook(wrong)


def test_hook_that_returns_no_context_manager_is_named(app: Dura) -> None:
    app.hook(SimpleNamespace(spawning=repr))
    with pytest.raises(InvalidValue, match="the hook repr must yield once"):
        app.task(name="job")(lambda: None).spawn()


# --- context --------------------------------------------------------------------------------------------------------------


@both_kinds
def test_variables_of_a_run_reach_its_steps_and_no_other_run(app: Dura, kind: str) -> None:
    @hook(app, "running")
    def _(ctx: Any) -> Iterator[None]:
        if "tenant" in ctx.meta:
            tenant.set(ctx.meta["tenant"])  # It is never reset.
        yield

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[Any]:
        return [tenant.get(), await ctx.step("read", tenant.get)]

    assert job.options(meta={"tenant": "acme"}).spawn().result() == ["acme", "acme"]
    assert job.spawn().result() == [None, None]


def test_hook_of_a_step_surrounds_all_of_it_in_one_context(app: Dura, done: list[object]) -> None:
    @hook(app, "stepping")
    def _(ctx: Any, step: Any) -> Iterator[None]:
        token = tenant.set(step.name)
        yield
        tenant.reset(token)  # It fails in another context.
        done.append(f"{step.name} has ended")

    async def later() -> None:
        await asyncio.sleep(0)
        done.append(tenant.get())

    @app.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("thread", lambda: done.append(tenant.get()))
        await ctx.step("coroutine", later)
        await ctx.step("lambda", lambda: later())

    job.spawn().result()
    assert done == [
        text for name in ("thread", "coroutine", "lambda") for text in (name, f"{name} has ended")
    ]


@both_kinds
def test_hook_of_a_step_is_on_the_thread_of_its_function(app: Dura, done: list[object], kind: str) -> None:
    @hook(app, "stepping")
    def _(ctx: Any, step: Any) -> Iterator[None]:
        done.append(threading.get_ident())
        yield
        done.append(threading.get_ident())

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> int:
        return await ctx.step("where", threading.get_ident)

    assert [job.spawn().result()] * 2 == done


@both_kinds
def test_current_step_tells_the_attempt(app: Dura, sandbox: Sandbox, done: list[object], kind: str) -> None:
    errors = [RetryAfter(1), OSError(), OSError()]

    @hook(app, "stepping")
    def _(ctx: Any, step: Any) -> Iterator[None]:
        assert step == ctx.current_step
        yield

    def call() -> None:
        step = current_context().current_step
        done.append((step.name, step.attempt, step.attempts, step.is_last))
        raise errors.pop(0)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> bool:
        with suppress(StepFailed):
            await ctx.step(Step("call", attempts=2), call)
        return ctx.current_step is None

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert handle.result()
    assert done == [("call", 1, 2, False), ("call", 1, 2, False), ("call", 2, 2, True)]


@both_kinds
def test_locals_last_for_one_run_and_reach_ended(
    app: Dura, sandbox: Sandbox, done: list[object], kind: str
) -> None:
    app.hook(SimpleNamespace(ended=lambda ctx, info, error: done.append(ctx.locals)))

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        done.append(dict(ctx.locals))
        ctx.locals["begun"] = True
        await ctx.sleep("nap", 1)

    job.spawn()
    sandbox.advance(1)
    assert done == [{}, {}, {"begun": True}]


# --- exceptions of the function -----------------------------------------------------------------------------------------------


@both_kinds
def test_hooks_get_the_real_exception_and_none_for_a_pause(
    app: Dura, sandbox: Sandbox, seen: Recorder, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step(Step("call", attempts=2), fail)

    job.spawn()
    sandbox.advance(hours=1)
    assert seen.calls[1:] == [
        *("step call: ConnectionError", "run job"),
        *("step call: ConnectionError", "run job: StepFailed", "failed job"),
    ]
    assert isinstance(seen.errors[0].__cause__, ConnectionError)
    assert len(logged(caplog)) == 1


@both_kinds
def test_only_the_final_failure_is_logged_as_an_error(
    app: Dura, sandbox: Sandbox, seen: Recorder, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    @task_of(app, kind, attempts=2)
    async def job(ctx: AsyncContext) -> None:
        fail()

    job.spawn()
    sandbox.advance(hours=1)
    assert seen.calls[1:] == ["run job: ConnectionError", "run job: ConnectionError", "failed job"]
    assert logged(caplog) == ["ConnectionError"] == [type(error).__name__ for error in seen.errors]


@both_kinds
@pytest.mark.parametrize("method", ["running", "stepping"])
def test_hook_cannot_swallow_or_replace_an_exception(
    app: Dura, sandbox: Sandbox, kind: str, method: str
) -> None:
    @hook(app, method)
    def _(*_: object) -> Iterator[None]:
        with suppress(BaseException):
            yield

    @hook(app, method)
    def _(*_: object) -> Iterator[None]:
        try:
            yield
        finally:
            raise KeyError("of the hook")

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.sleep("nap", 1)
        await ctx.step(Step("call", attempts=1), fail)

    handle = job.spawn()
    sandbox.advance(1)
    assert handle.info().runs[-1].error_class == "builtins.ConnectionError"


def test_exception_that_is_false_reaches_the_hooks_and_keeps_its_traceback(
    app: Dura, sandbox: Sandbox, seen: Recorder
) -> None:
    class EmptyError(Exception):
        def __len__(self) -> int:
            return 0

    @hook(app, "running")
    def swallowing(ctx: Any) -> Iterator[None]:
        with suppress(EmptyError):
            yield

    @app.task(attempts=1)
    def job() -> None:
        raise EmptyError

    handle = job.spawn()
    sandbox.drain()
    assert seen.calls[1:] == ["run job: EmptyError", "failed job"]
    assert "swallowing" not in handle.info().runs[0].traceback


# --- exceptions of hooks ------------------------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("method", ["running", "stepping"])
def test_hook_that_fails_before_costs_an_attempt(
    app: Dura, sandbox: Sandbox, seen: Recorder, done: list[object], kind: str, method: str
) -> None:
    app.hook(SimpleNamespace(**{method: fail}))

    @task_of(app, kind, attempts=2)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step(Step("call", attempts=2), done.append, "called")

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert [run.error_message for run in handle.info().runs] == ["away", "away"]
    assert (handle.status(), done) == ("failed", [])
    assert sum(call.endswith(": ConnectionError") for call in seen.calls) == 2  # The outer hook was left.


def test_hook_that_fails_before_a_spawn_prevents_it(app: Dura, sandbox: Sandbox) -> None:
    app.hook(SimpleNamespace(spawning=fail))
    with pytest.raises(ConnectionError):
        app.task(name="job")(lambda: None).spawn()
    assert sandbox.drain() == 0


@both_kinds
def test_hook_that_fails_before_the_spawn_of_a_child_costs_an_attempt(
    app: Dura, sandbox: Sandbox, done: list[object], kind: str
) -> None:
    child, broken = app.task(name="child")(lambda item: done.append(item)), {1, 2}

    @hook(app, "spawning")
    def _(spawn: Any) -> Iterator[None]:
        if spawn.name == "child" and spawn.count in broken:
            broken.remove(spawn.count)
            fail()
        yield

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.spawn(child, 0)
        await ctx.map("all", child, [1, 2])

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert [run.error_message for run in handle.info().runs] == ["away", "away", None]
    assert (handle.status(), done) == ("completed", [0, 1, 2])


@both_kinds
def test_hooks_that_fail_afterwards_are_logged_and_repeat_nothing(
    app: Dura, sandbox: Sandbox, done: list[object], caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    @contextmanager
    def afterwards(*_: object) -> Iterator[None]:
        yield
        fail()

    app.hook(first := Recorder())
    app.hook(SimpleNamespace(spawning=afterwards, running=afterwards, stepping=afterwards, ended=fail))
    app.hook(last := Recorder())

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> str:
        await ctx.step("call", done.append, "called")
        return "result"

    assert job.spawn().result() == "result"
    assert (done, logged(caplog)) == (["called"], ["ConnectionError"] * 4)
    assert first.calls == last.calls == ["spawn 1 job", "step call", "run job", "completed job"]


# --- undo steps, and other ends -----------------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("state", ["failed", "cancelled"])
def test_task_ends_after_its_undo_steps(
    app: Dura, sandbox: Sandbox, seen: Recorder, kind: str, state: str
) -> None:
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", str)
        await ctx.sleep("nap", 1)
        raise GiveUp("no")

    handle = job.spawn()
    sandbox.drain()
    if state == "cancelled":
        handle.cancel()
    sandbox.advance(1)
    failure = ["run job: GiveUp"] * (state == "failed")
    assert seen.calls[1:] == ["run job", *failure, "step refund", "run job", f"{state} job"]
    assert [error and type(error) for error in seen.errors] == [GiveUp if failure else None]


@both_kinds
def test_hook_that_fails_before_an_undoing_run_is_logged_and_prevents_no_undo_step(
    app: Dura, sandbox: Sandbox, done: list[object], caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        await ctx.sleep("nap", "1d")

    handle = job.spawn()
    sandbox.drain()
    app.hook(SimpleNamespace(running=fail))
    app.hook(seen := Recorder())
    handle.cancel()
    sandbox.drain()
    assert (done, logged(caplog)) == (["refund"], ["ConnectionError"])
    assert seen.calls == ["step refund", "run job", "cancelled job"]


@both_kinds
def test_task_whose_hook_fails_for_good_undoes_its_earlier_steps(
    app: Dura, sandbox: Sandbox, done: list[object], kind: str
) -> None:
    @task_of(app, kind, attempts=1, ask_before_undo=False)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("charge", str)
        ctx.on_failure("refund", done.append, "refund")
        await ctx.sleep("nap", 1)

    handle = job.spawn()
    sandbox.drain()
    app.hook(SimpleNamespace(running=fail))
    sandbox.advance(hours=1)
    assert (done, handle.info().failure_reason["type"]) == (["refund"], "ConnectionError")


@both_kinds
def test_restart_is_no_end(app: Dura, seen: Recorder, kind: str) -> None:
    @task_of(app, kind)
    async def job(ctx: AsyncContext, again: bool) -> None:
        if again:
            await ctx.restart(False)

    job.spawn(True).result()
    assert seen.calls[1:] == ["run job", "run job", "completed job"]


def test_task_that_ends_without_a_worker_has_no_call(app: Dura, sandbox: Sandbox, seen: Recorder) -> None:
    app.task(name="job")(lambda: None).spawn().cancel()
    sandbox.drain()
    assert seen.calls == ["spawn 1 job"]


@both_kinds
def test_result_that_cannot_be_stored_fails_the_run(
    app: Dura, sandbox: Sandbox, seen: Recorder, kind: str
) -> None:
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> Any:
        return object()

    job.spawn()
    sandbox.drain()
    assert (seen.calls[-1], type(seen.errors[0]).__name__) == ("failed job", "NotStorable")


# --- with workers -------------------------------------------------------------------------------------------------------------


@pytest.fixture
def live(engine: DurableEngine, path: Address) -> Dura:
    app = Dura(path)
    app.use(engine)
    return app


@both_kinds
def test_ended_comes_after_the_commit_and_off_the_event_loop(
    live: Dura, done: list[object], kind: str
) -> None:
    def ended(ctx: Any, info: Any, error: object) -> None:
        with pytest.raises(RuntimeError, match="no running event loop"):
            asyncio.get_running_loop()
        done.append((info.result, live.info(ctx.task_id).state))

    live.hook(SimpleNamespace(ended=ended))

    @task_of(live, kind)
    async def job(ctx: AsyncContext, number: int) -> int:
        return number

    for number in range(20):
        job.spawn(number)
    with live.workers(2):
        wait_until(lambda: len(done) >= 20)
    assert sorted(done) == [(number, "completed") for number in range(20)]


@both_kinds
def test_step_that_overruns_its_timeout_ends_the_task_once(live: Dura, kind: str) -> None:
    live.hook(seen := Recorder())
    released = threading.Event()

    @task_of(live, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step(Step("slow", attempts=1, timeout=0.05), released.wait, 60)

    job.spawn()
    with live.workers(1):
        try:
            wait_until(lambda: "failed job" in seen.calls)
        finally:
            released.set()
        wait_until(lambda: any(call.startswith("step") for call in seen.calls))
    calls = [call for call in seen.calls if not call.startswith("run")]
    assert calls[1:] == ["failed job", "step slow: StepTimeout"]
    assert [error.kind for error in seen.errors] == ["StepTimeout"]


@both_kinds
def test_deadline_ends_a_task_that_hangs(live: Dura, clock: Any, kind: str) -> None:
    live.hook(seen := Recorder())
    begun, released = threading.Event(), threading.Event()

    def hang() -> None:
        begun.set()
        released.wait(60)

    @task_of(live, kind, deadline=0.05)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("hang", hang)

    handle = job.spawn()
    with live.workers(1):
        try:
            assert begun.wait(60)
            clock.advance(1)
            wait_until(lambda: "failed job" in seen.calls)
            assert handle.status() == "failed"
            wait_until(lambda: seen.errors)
            # Once the step returns, the task undoes its steps and ends a second time.
            assert [error.kind for error in seen.errors] == ["DeadlineExceeded"]
        finally:
            released.set()


def test_an_end_that_two_threads_of_a_run_notice_is_reported_once(app, seen, monkeypatch):
    read, runs = to_settlement.full_info, []
    job = app.task(name="job")(lambda: runs.append(current_context()._run))

    def read_while_the_other_reports(connection, task_id):
        monkeypatch.setattr(to_settlement, "full_info", read)
        other = threading.Thread(target=lambda: (runs[0].report(), app.engine.close()))
        other.start()
        other.join()
        return read(connection, task_id)

    monkeypatch.setattr(to_settlement, "full_info", read_while_the_other_reports)
    job.spawn().result()
    assert seen.calls.count("completed job") == 1


def test_spawn_on_a_thread_of_the_function_has_the_current_context(app: Dura) -> None:
    parents = []
    app.hook(SimpleNamespace(spawning=lambda _: parents.append(current_context() and current_context().name)))
    child = app.task(name="child")(lambda: None)

    @app.task
    def parent(ctx: Context) -> None:
        thread = threading.Thread(target=lambda: (ctx.spawn(child), app.engine.close()))
        thread.start()
        thread.join()

    parent.spawn().result()
    assert parents == [None, "parent"]
