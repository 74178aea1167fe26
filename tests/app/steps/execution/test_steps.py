"""Steps run once, have their own attempts, and fail permanently after the last one."""

import threading
from dataclasses import dataclass
from datetime import timedelta

import pytest

from dura import Context, Dura, GiveUp, InvalidValue, RetryAfter, Step, StepFailed, TaskFailed
from dura.testing import Sandbox

pytestmark = [pytest.mark.core, pytest.mark.windows]


def test_a_step_runs_once_however_often_the_function_begins(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def order(ctx: Context, number: int) -> str:
        done.append("begin")
        paid = ctx.step("charge", charge, number)
        ctx.sleep("cool down", timedelta(days=1))
        ctx.step("receipt", done.append, paid)
        return paid

    def charge(number: int) -> str:
        done.append("charge")
        return f"ch_{number}"

    placed = order.spawn(7)
    sandbox.drain()
    assert done == ["begin", "charge"]
    sandbox.advance(days=1)
    assert placed.result() == "ch_7"
    assert done == ["begin", "charge", "begin", "ch_7"]


def test_a_step_that_fails_is_tried_again_and_the_handler_does_not_see_it(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def job(ctx: Context) -> str:
        try:
            return ctx.step("call", call)
        except Exception as error:  # noqa: BLE001
            done.append(type(error).__name__)
            return "gave up"

    def call() -> str:
        done.append("call")
        if len(done) < 3:
            raise ConnectionError("away")
        return "here"

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert handle.result() == "here"
    assert done == ["call"] * 3


def test_after_its_last_attempt_a_step_raises_step_failed_in_every_run(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def job(ctx: Context) -> str:
        try:
            ctx.step(Step("call", attempts=3), call)
        except StepFailed as error:
            done.append((error.step, error.kind, error.message))
            ctx.sleep("pause", 60)
            return ctx.step("instead", lambda: "plan B")
        return "plan A"

    def call() -> None:
        done.append("call")
        raise ConnectionError("away")

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert handle.result() == "plan B"
    assert done == ["call"] * 3 + [("call", "ConnectionError", "away")] * 2


def test_give_up_ends_the_attempts_and_retry_after_says_when_the_next_one_is(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def job(ctx: Context) -> None:
        ctx.step("limited", limited)
        ctx.step("hopeless", hopeless)

    def limited() -> None:
        done.append(sandbox.now)
        if len(done) < 9:
            raise RetryAfter(30, "too many requests")

    def hopeless() -> None:
        raise GiveUp("the card is stolen")

    handle = job.spawn()
    sandbox.advance(minutes=3)
    assert len(done) == 7
    sandbox.advance(minutes=3)
    assert len(done) == 9
    with pytest.raises(TaskFailed, match="the card is stolen"):
        handle.result()


def test_retry_after_does_not_use_up_attempts(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    def job(ctx: Context) -> str:
        return ctx.step("call", call)

    def call() -> str:
        done.append("call")
        if len(done) <= 7:
            raise RetryAfter(30, "too many requests")
        if len(done) == 8:
            raise ConnectionError("away")
        return "here"

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert handle.result() == "here"


def test_a_name_can_be_used_once_and_scopes_and_items_make_others(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def good(ctx: Context, pages: list[str]) -> list[str]:
        found = [ctx.step(f"page {page}", page_of, page) for page in pages]
        return found + [ctx.scope(page).step("page", page_of, page) for page in pages]

    @app.task(attempts=1)
    def bad(ctx: Context, pages: list[str]) -> list[str]:
        return [ctx.step("page", page_of, page) for page in pages]

    def page_of(page: str) -> str:
        return page.upper()

    first, second = good.spawn(["a", "b"]), bad.spawn(["a", "b"])
    sandbox.drain()
    assert first.result() == ["A", "B", "A", "B"]
    with pytest.raises(TaskFailed, match="'page' was called twice"):
        second.result()


def test_calls_of_the_context_inside_a_step_are_refused(app: Dura, sandbox: Sandbox) -> None:
    @app.task(attempts=1)
    def job(ctx: Context) -> None:
        ctx.step(Step("outer", attempts=1), lambda: ctx.step("inner", lambda: None))

    handle = job.spawn()
    sandbox.drain()
    with pytest.raises(TaskFailed, match="inside another step"):
        handle.result()


@dataclass
class Parcel:
    number: int
    weight: float


def test_what_a_step_returns_has_its_type_in_every_run(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def job(ctx: Context) -> Parcel:
        parcel = ctx.step("pack", pack)
        done.append(parcel)
        done.append(ctx.step(Step("pair", returns=tuple[int, Parcel]), lambda: (1, parcel)))
        ctx.sleep("pause", 1)
        return parcel

    def pack() -> Parcel:
        return Parcel(7, 1.5)

    handle = job.spawn()
    sandbox.advance(seconds=2)
    parcel = Parcel(7, 1.5)
    assert done == [parcel, (1, parcel)] * 2
    assert handle.result() == parcel


def test_code_between_steps_has_attempts_too(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task(attempts=3)
    def job(ctx: Context) -> None:
        ctx.step("once", done.append, "step")
        done.append("code")
        raise KeyError("unit_price")

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert done == ["step", "code", "code", "code"]
    with pytest.raises(TaskFailed, match="KeyError"):
        handle.result()


def test_a_requeued_task_has_all_attempts_again(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    def job(ctx: Context) -> None:
        ctx.step("fine", done.append, "fine")
        ctx.step(Step("call", attempts=2), call)

    def call() -> None:
        done.append("call")
        if len(done) < 5:
            raise ConnectionError("away")

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert handle.status() == "failed"
    app.engine.requeue_task(handle.task_id)
    sandbox.advance(hours=1)
    assert handle.result() is None
    assert done == ["fine"] + ["call"] * 4


def test_what_is_wrong_is_refused_when_the_module_is_imported(app: Dura) -> None:
    @app.task
    def job() -> None: ...

    with pytest.raises(InvalidValue, match="two tasks with the name 'job'"):
        app.task(name="job")(lambda: None)
    with pytest.raises(InvalidValue, match="has no name"):
        app.task(lambda: None)
    with pytest.raises(InvalidValue, match="is a method"):
        app.task(Sandbox.drain)
    with pytest.raises(InvalidValue, match="needs a type annotation: write `ctx: Context`"):
        app.task(name="untyped")(lambda ctx: None)
    with pytest.raises(InvalidValue, match="must be Context"):

        @app.task
        def wrong(ctx: AsyncContext) -> None: ...  # type: ignore[name-defined]  # noqa: F821


def test_exceptions_of_every_kind_use_up_the_attempts_of_a_step(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    class Odd(Exception):  # noqa: N818
        def __str__(self) -> str:
            raise RuntimeError("odd")

    @app.task
    def job(ctx: Context) -> list[str]:
        found = []
        for kind in Odd, SystemExit, KeyboardInterrupt:
            try:
                ctx.step(Step(kind.__name__, attempts=2), fail, kind)
            except StepFailed as error:
                found.append(error.kind)
        return found

    def fail(kind: type[BaseException]) -> None:
        done.append(kind.__name__)
        raise kind(1)

    handle = job.spawn()
    thread = threading.Thread(
        target=sandbox.advance, kwargs={"hours": 1}
    )  # Ctrl-C comes on the main thread only.
    thread.start()
    thread.join()
    assert handle.result() == ["Odd", "SystemExit", "KeyboardInterrupt"]
    assert done == ["Odd"] * 2 + ["SystemExit"] * 2 + ["KeyboardInterrupt"] * 2


def test_errors_of_the_engine_use_up_the_attempts_of_a_function(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def job(ctx: Context) -> None:
        done.append("run")
        app.engine.get_task("gone")

    handle = job.spawn()
    sandbox.advance(hours=1)
    with pytest.raises(TaskFailed, match="TaskNotFound"):
        handle.result()
    assert done == ["run"] * 5


def test_a_mistake_in_the_use_of_dura_fails_the_task_at_once(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def job(ctx: Context) -> None:
        ctx.step("open", open_file)

    def open_file() -> Sandbox:
        return sandbox

    handle = job.spawn()
    sandbox.drain()
    with pytest.raises(TaskFailed, match="cannot be stored"):
        handle.result()
