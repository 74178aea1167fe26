"""Steps that `on_failure` has registered run once if a task fails or is cancelled, the latest first."""

import sys
from collections.abc import Callable
from datetime import timedelta

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, GiveUp, RetryAfter, StepFailed, TaskFailed
from dura.testing import Sandbox

pytestmark = [pytest.mark.core, pytest.mark.borrowed]


def booking(app: Dura, done: list[object], *, hotel: str) -> object:
    @app.task
    def book(ctx: Context) -> None:
        flight = ctx.step("flight", reserve, "flight")
        ctx.on_failure("cancel flight", give_back, flight)
        car = ctx.step("car", reserve, "car")
        ctx.on_failure("cancel car", give_back, car)
        ctx.ask("hotel", "Which hotel?", str)
        if hotel == "full":
            raise GiveUp("no room")

    def reserve(what: str) -> str:
        done.append(what)
        return f"{what} 1"

    def give_back(what: str) -> None:
        done.append(f"no {what}")

    return book


def test_a_task_that_fails_undoes_its_steps_from_last_to_first(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    book = booking(app, done, hotel="full")
    handle = book.spawn()  # type: ignore[attr-defined]
    sandbox.drain()
    app.answer(handle, "Ritz")
    with pytest.raises(TaskFailed, match="GiveUp: no room"):
        handle.result()
    assert done == ["flight", "car", "no car 1", "no flight 1"]


class Receipt:
    """What the client of a bank returns."""


@pytest.mark.parametrize("is_async", [False, True])
def test_what_an_undoing_function_returns_does_not_matter(
    is_async: bool, app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    def refund() -> Receipt:
        done.append("refund")
        return Receipt()

    async def refund_async() -> Receipt:
        return refund()

    @app.task
    def pay(ctx: Context) -> None:
        ctx.on_failure("refund", refund)
        raise GiveUp("no money")

    @app.task
    async def pay_async(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", refund_async)
        raise GiveUp("no money")

    with pytest.raises(TaskFailed, match="GiveUp: no money"):
        (pay_async if is_async else pay).spawn().result()
    assert done == ["refund"]


def test_an_undoing_function_that_was_not_awaited_has_failed(app: Dura, sandbox: Sandbox) -> None:
    async def refund() -> None: ...

    @app.task
    def pay(ctx: Context) -> None:
        ctx.on_failure("refund", lambda: refund())  # The lambda hides that the function is async.
        raise GiveUp("no money")

    with pytest.raises(TaskFailed, match=r"UndoFailed: .* was called and not awaited"):
        pay.spawn().result()


def test_a_cancelled_task_undoes_its_steps_and_is_then_cancelled(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    book = booking(app, done, hotel="free")
    handle = book.spawn()  # type: ignore[attr-defined]
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert handle.status() == "cancelled"
    assert done == ["flight", "car", "no car 1", "no flight 1"]
    with pytest.raises(TaskFailed, match="was cancelled"):
        handle.result()


def test_a_task_that_has_not_begun_is_cancelled_at_once(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    book = booking(app, done, hotel="free")
    handle = book.spawn()  # type: ignore[attr-defined]
    handle.cancel()
    assert handle.status() == "cancelled"


def test_an_undone_task_that_is_requeued_begins_from_scratch_with_another_id(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    book = booking(app, done, hotel="free")
    handle = book.spawn()  # type: ignore[attr-defined]
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    again = app.engine.requeue_task(handle.task_id, allow="*")
    assert again.created
    sandbox.drain()
    handle = app.tasks["book"].handle(again.task_id)
    app.answer(handle, "Ritz")
    assert handle.result() is None
    assert done == ["flight", "car", "no car 1", "no flight 1", "flight", "car"]


def test_a_step_that_cannot_be_undone_is_named_and_a_requeue_goes_on_with_it(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    broken = [True]

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("charge", done.append, "charge")
        ctx.on_failure("refund", refund)
        ctx.step("reserve", done.append, "reserve")
        ctx.on_failure("release", done.append, "release")
        raise GiveUp("no")

    def refund() -> None:
        if broken:
            raise ConnectionError("the bank is away")
        done.append("refund")

    handle = order.spawn()
    sandbox.advance(hours=1)
    with pytest.raises(TaskFailed, match=r"UndoFailed.*refund.*the bank is away"):
        handle.result()
    assert done == ["charge", "reserve", "release"]
    broken.clear()
    app.engine.requeue_task(handle.task_id)
    sandbox.advance(hours=1)
    assert done == ["charge", "reserve", "release", "refund"]
    with pytest.raises(TaskFailed, match="GiveUp: no"):
        handle.result()


def come_back_tomorrow() -> None:
    raise RetryAfter(86_400)


@pytest.mark.parametrize(
    "wait",
    [
        pytest.param(lambda ctx: ctx.sleep("cool down", 3600), id="sleep"),
        pytest.param(lambda ctx: ctx.ask("ship", "Ship it?"), id="question"),
        pytest.param(lambda ctx: ctx.step("ship", come_back_tomorrow), id="pause before the next attempt"),
    ],
)
def test_a_task_whose_deadline_passes_while_it_waits_undoes_its_steps(
    app: Dura, sandbox: Sandbox, done: list[object], wait: Callable[[Context], object]
) -> None:
    @app.task(deadline=60)
    def order(ctx: Context) -> None:
        ctx.step("charge", done.append, "charge")
        ctx.on_failure("refund", done.append, "refund")
        wait(ctx)

    handle = order.spawn()
    sandbox.advance(seconds=60)
    with pytest.raises(TaskFailed, match="DeadlineExceeded"):
        handle.result()
    assert done == ["charge", "refund"]


def test_a_step_during_which_the_deadline_passes_is_undone(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task(deadline=3600)
    def order(ctx: Context) -> None:
        ctx.step("charge", charge)
        ctx.on_failure("refund", done.append, "refund")

    def charge() -> None:
        done.append("charge")
        sandbox.now += timedelta(hours=2)

    handle = order.spawn()
    sandbox.drain()
    assert handle.status() == "failed"
    assert done == ["charge", "refund"]


def test_a_task_whose_deadline_passes_before_it_begins_is_never_run(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task(deadline=3600)
    def order(ctx: Context) -> None:
        done.append("begun")

    handle = order.options(delay=7200).spawn()
    sandbox.advance(hours=3)
    assert handle.status() == "failed"
    assert done == []


def give_up() -> None:
    raise GiveUp("no room")


def succeed() -> None:
    return None


@pytest.mark.parametrize("ends", [give_up, come_back_tomorrow, succeed])
def test_a_task_that_is_cancelled_during_a_step_undoes_its_steps_however_that_one_ends(
    app: Dura, sandbox: Sandbox, done: list[object], ends: Callable[[], None]
) -> None:
    @app.task
    def trip(ctx: Context) -> None:
        ctx.step("flight", done.append, "flight")
        ctx.on_failure("no flight", done.append, "no flight")
        ctx.step("hotel", hotel)

    def hotel() -> None:
        handle.cancel()
        ends()

    handle = trip.spawn()
    sandbox.drain()
    assert handle.status() == "cancelled"
    assert done == ["flight", "no flight"]


def test_what_was_registered_before_the_first_step_is_undone_too(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def order(ctx: Context, *, asks: bool) -> None:
        ctx.on_failure("refund", done.append, "refund")
        if asks:
            ctx.ask("ship", "Ship it?")
        ctx.step("charge", charge)

    def charge() -> None:
        done.append("charge")
        raise ConnectionError("the answer of the bank was lost")

    handles = [order.spawn(asks=False), order.spawn(asks=True)]
    sandbox.drain()
    for handle in handles:
        handle.cancel()
    sandbox.drain()
    assert [handle.status() for handle in handles] == ["cancelled"] * 2
    assert done == ["charge", "refund", "refund"]


def test_a_function_that_exits_fails_and_undoes_its_steps(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task(ask_before_undo=False)
    def order(ctx: Context) -> None:
        ctx.step("charge", done.append, "charge")
        ctx.on_failure("refund", done.append, "refund")
        sys.exit("no such product")

    handle = order.spawn()
    sandbox.advance(hours=1)
    with pytest.raises(TaskFailed, match="SystemExit: no such product"):
        handle.result()
    assert done == ["charge", "refund"]


def test_undoing_waits_for_a_function_that_gets_to_where_it_was(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    broken: list[bool] = []

    @app.task
    def trip(ctx: Context) -> None:
        ctx.step("flight", done.append, "flight")
        ctx.on_failure("no flight", done.append, "no flight")
        if broken:
            raise KeyError("hotels")
        ctx.step("hotel", done.append, "hotel")
        ctx.on_failure("no hotel", done.append, "no hotel")
        ctx.ask("car", "Which car?", str)

    handle = trip.spawn()
    sandbox.drain()
    broken.append(True)
    handle.cancel()
    sandbox.advance(hours=1)
    with pytest.raises(EventTimeout, match=r"UndoFailed.*before it reached 'hotel'"):
        handle.result()
    assert done == ["flight", "hotel"]
    broken.clear()
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert handle.status() == "cancelled"
    assert done == ["flight", "hotel", "no hotel", "no flight"]


def test_a_requeue_that_goes_on_undoing_finds_what_followed_a_failed_step(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    broken = [True]

    @app.task
    def trip(ctx: Context) -> None:
        try:
            ctx.step("hotel", give_up)
        except StepFailed:
            ctx.step("motel", done.append, "motel")
            ctx.on_failure("no motel", cancel_motel)
        raise GiveUp("no car")

    def cancel_motel() -> None:
        if broken:
            raise GiveUp("nobody answers")
        done.append("no motel")

    handle = trip.spawn()
    sandbox.drain()
    assert handle.status() == "failed"
    broken.clear()
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert done == ["motel", "no motel"]


def test_undo_steps_that_finally_registers_have_all_their_attempts(app, sandbox, done):
    errors = [OSError()]

    def flaky() -> None:
        if errors:
            raise errors.pop()
        done.append("a")

    @app.task
    def job(ctx: Context) -> None:
        try:
            ctx.wait_for_event("never")
        finally:
            ctx.on_failure("a", flaky)
            ctx.on_failure("b", done.append, "b")

    handle = job.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("cancelled", ["b", "a"])
