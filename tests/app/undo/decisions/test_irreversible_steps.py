"""The rules of `Step(..., irreversible=True)`: no order is both shipped and refunded."""

import asyncio
import threading
from collections.abc import Callable
from contextvars import Context as Variables
from datetime import timedelta
from typing import Any

import pytest

from dura import (
    ActionRefused,
    AsyncContext,
    Context,
    Dura,
    GiveUp,
    Handle,
    InvalidValue,
    RetryStrategy,
    Step,
)
from dura.app.execution.aio.call_runner import Work
from dura.app.execution.failures.undo_steps import FamilyStop
from dura.app.execution.steps.steps import Steps
from dura.testing import Sandbox
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.pools import hurry

pytestmark = pytest.mark.server

SHIP = Step("ship", irreversible=True, attempts=2)


@pytest.fixture
def paid(done: list[object]) -> Callable[..., Any]:
    """Make a task that registers a refund, and then awaits each of `calls` with its context."""

    def make(app: Dura, kind: str, *calls: Callable[..., Any], name: str = "order", **options: Any) -> Any:
        @task_of(app, kind, name=name, **options)
        async def order(ctx: AsyncContext) -> None:
            await ctx.step("charge", int)
            ctx.on_failure("refund", done.append, "refund")
            for call in calls:
                await call(ctx)

        return order

    return make


@pytest.fixture
def ship(done: list[object]) -> Callable[..., Any]:
    return lambda ctx: ctx.step(SHIP, done.append, "ship")


def throw(error: BaseException) -> Any:
    raise error


def lose_reply(ctx: Any) -> Any:
    return ctx.step(SHIP, throw, ConnectionError("no reply"))


def wait(ctx: Any) -> Any:
    return ctx.wait_for_event("go on")


async def give_up(ctx: Any) -> None:
    raise GiveUp("no")


def calling(app: Dura, kind: str, name: str, *calls: Callable[..., Any]) -> Any:
    """Make a task without undo steps."""

    @task_of(app, kind, name=name)
    async def task(ctx: AsyncContext, item: int = 0) -> None:
        for call in calls:
            await call(ctx)

    return task


def awaiting(task: Any) -> Callable[..., Any]:
    async def call(ctx: Any) -> None:
        await ctx.gather(await ctx.spawn(task))

    return call


def questions(app: Dura) -> list[str]:
    return [each.question.partition("?")[0] for each in app.engine.open_questions()]


def end_of(handle: Handle[Any]) -> tuple[str, bool]:
    info = handle.info()
    return info.state, info.cancelled_too_late


# --- one task ---------------------------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("is_late", [False, True])
def test_a_cancellation_refunds_only_before_the_step(app, sandbox: Sandbox, paid, ship, done, kind, is_late):
    handle = paid(app, kind, *((ship, wait) if is_late else (wait, ship))).spawn()
    sandbox.drain()
    assert not handle.info().cancelled_too_late
    handle.cancel()
    assert handle.info().cancelled_too_late is is_late
    sandbox.drain()
    assert (done, end_of(handle)) == (["ship" if is_late else "refund"], ("cancelled", is_late))


@both_kinds
@pytest.mark.parametrize("how", ["step", "transaction", "poll"])
def test_a_deadline_after_it_refunds_nothing_and_a_requeue_resumes(app, sandbox, paid, done, kind, how):
    def ship(ctx):
        options = {"every": 1} if how == "poll" else {}
        return getattr(ctx, how)(SHIP, lambda *_: done.append("ship") or True, **options)

    handle = paid(app, kind, ship, wait, deadline=60).spawn()
    sandbox.advance(hours=1)
    assert "did not run these undo steps: 'refund'" in handle.info().failure_reason["advice"]
    app.engine.requeue_task(handle.task_id)
    app.emit("go on")
    sandbox.drain()
    assert (done, handle.status()) == (["ship"], "completed")


WITHOUT_EFFECT = {
    "GiveUp": lambda ctx: ctx.step(SHIP, throw, GiveUp("no")),
    "give_up_on": lambda ctx: ctx.step(Step("ship", irreversible=True, give_up_on=OSError), throw, OSError()),
    "rolled back": lambda ctx: ctx.transaction(SHIP, lambda tx: throw(OSError())),
}


@both_kinds
@pytest.mark.parametrize("how", WITHOUT_EFFECT)
def test_a_step_that_had_no_effect_is_refunded_unasked(app, sandbox, paid, done, kind, how):
    handle = paid(app, kind, WITHOUT_EFFECT[how], ask_before_undo=False).spawn()
    sandbox.advance(hours=1)
    assert (done, handle.status()) == (["refund"], "failed")


@both_kinds
@pytest.mark.parametrize("asks", [False, True])
def test_a_doubt_outlasts_the_deadline_and_takes_one_answer(app, sandbox, paid, done, kind, asks):
    handle = paid(app, kind, lose_reply, ask_before_undo=asks, deadline=7200).spawn()
    sandbox.advance(hours=1)
    asked = app.engine.open_questions()
    sandbox.advance(days=1)
    assert (done, questions(app), app.engine.open_questions()) == ([], ["Has 'ship' happened"], asked)
    app.answer(handle, "fail")
    sandbox.drain()
    assert (done, handle.status()) == (["refund"], "failed")


@both_kinds
@pytest.mark.parametrize("answer", ["again", "result", "fail"])
def test_the_answers_after_a_cancellation_in_doubt(app, sandbox, paid, done, kind, answer):
    calls = []

    def send(task_id):
        calls.append(task_id)
        if len(calls) == 1:
            raise ConnectionError

    handle = paid(app, kind, lambda ctx: ctx.step(SHIP, send, ctx.task_id)).spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.advance(hours=1)
    assert (questions(app), end_of(handle)) == (["Has 'ship' happened"], ("sleeping", True))
    if answer == "result":
        app.engine.set_step_result(handle.task_id, "ship", None)
    else:
        app.answer(handle, answer)
    sandbox.advance(hours=1)
    assert calls == [handle.task_id] * (2 if answer == "again" else 1)
    assert done == ["refund"] * (answer == "fail")
    assert end_of(handle) == ("cancelled" if answer == "fail" else "completed", False)


@both_kinds
def test_fail_after_a_later_bug_refunds_nothing(app, sandbox, paid, ship, done, kind):
    handle = paid(app, kind, ship, lambda ctx: throw(NameError()), ask_before_undo=True).spawn()
    sandbox.advance(hours=1)
    assert "before the irreversible 'ship' never run" in app.engine.open_questions()[0].question
    app.answer(handle, "fail")
    sandbox.advance(hours=1)
    assert (done, handle.status()) == (["ship"], "failed")


@both_kinds
@pytest.mark.parametrize("change", ["added", "removed", "renamed"])
def test_a_finished_step_counts_across_a_deploy(app, sandbox, paid, done, kind, change):
    step = "ship" if change == "added" else SHIP
    handle = paid(app, kind, lambda ctx: ctx.step(step, done.append, "ship"), wait).spawn()
    sandbox.drain()
    step = {"added": SHIP, "removed": "ship", "renamed": Step("send", was="ship")}[change]
    handle.cancel()
    sandbox.drain()
    assert (done, end_of(handle)) == (["ship"], ("cancelled", True))


@both_kinds
@pytest.mark.parametrize("in_child", [False, True])
@pytest.mark.parametrize("end", ["cancellation", "GiveUp", "deadline"])
def test_a_rollback_of_the_option_refunds_no_shipped_order(app, sandbox, paid, done, kind, in_child, end):
    def ship(ctx):
        return ctx.step(step, done.append, "ship")

    async def ship_in_child(ctx):
        await ctx.gather(await ctx.spawn(child))

    step, child = SHIP, calling(app, kind, "shipment", ship)
    handle = paid(app, kind, ship_in_child if in_child else ship, wait, give_up, deadline="1d").spawn()
    sandbox.drain()
    step = "ship"
    if end == "cancellation":
        handle.cancel()
    elif end == "GiveUp":
        app.emit("go on")
    sandbox.advance(days=2)
    assert (done, handle.status()) == (["ship"], "cancelled" if end == "cancellation" else "failed")


@both_kinds
def test_a_rollback_of_the_option_keeps_an_unknown_outcome_in_doubt(app, sandbox, paid, done, kind):
    hourly = RetryStrategy(kind="fixed", base_seconds=3600)
    step = Step("ship", retry=hourly, irreversible=True)
    handle = paid(app, kind, lambda ctx: ctx.step(step, throw, ConnectionError("no reply"))).spawn()
    sandbox.drain()
    step = Step("ship", retry=hourly)
    handle.cancel()
    sandbox.drain()
    assert (done, questions(app)) == ([], ["Has 'ship' happened"])


@both_kinds
def test_code_without_the_option_refunds_an_order_that_it_has_shipped_itself(app, sandbox, paid, done, kind):
    def ship(ctx):
        return ctx.step(step, done.append, "ship")

    step = SHIP
    paid(app, kind, wait, ship, give_up).spawn()
    sandbox.drain()
    step = "ship"
    app.emit("go on")
    sandbox.drain()
    assert done == ["ship", "refund"]


@both_kinds
def test_a_step_that_has_finished_under_its_new_name_counts(app, sandbox, paid, done, kind):
    step = Step("send", was="ship", irreversible=True)
    handle = paid(app, kind, lambda ctx: ctx.step(step, done.append, "ship"), wait).spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert (done, end_of(handle)) == (["ship"], ("cancelled", True))


@both_kinds
def test_an_attempt_from_before_the_step_had_the_option_is_in_doubt(app, sandbox, paid, done, kind):
    step = Step("ship", retry=RetryStrategy(kind="fixed", base_seconds=3600))
    handle = paid(app, kind, lambda ctx: ctx.step(step, throw, ConnectionError("no reply"))).spawn()
    sandbox.drain()
    step = SHIP
    handle.cancel()
    sandbox.drain()
    assert (done, questions(app)) == ([], ["Has 'ship' happened"])


@both_kinds
def test_the_round_after_a_restart_is_refundable(app, sandbox, paid, ship, done, kind):
    async def ship_once(ctx):
        if not done:
            await ship(ctx)
            await ctx.restart()

    paid(app, kind, ship_once, give_up).spawn()
    sandbox.advance(hours=1)
    assert done == ["ship", "refund"]


def test_an_earlier_cleanup_still_runs(app, sandbox, ship, done):
    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        with ctx.on_exit("unlock", done.append, "unlock"):
            ship(ctx)
            wait(ctx)

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert done == ["ship", "unlock"]


@both_kinds
def test_a_step_with_once_takes_one_answer_too(app, sandbox, paid, done, kind):
    step = Step("ship", irreversible=True, once=True)
    handle = paid(app, kind, lambda ctx: ctx.step(step, throw, ConnectionError())).spawn()
    sandbox.advance(hours=1)
    assert done == []
    app.answer(handle, "fail")
    sandbox.advance(hours=1)
    assert (done, handle.status()) == (["refund"], "failed")


def test_an_undo_step_cannot_be_irreversible(app):
    @app.task
    def order(ctx: Context) -> None:
        with pytest.raises(InvalidValue, match="cannot have irreversible"):
            ctx.on_failure(SHIP, int)

    order.spawn().result()


# --- families ---------------------------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize(
    "where", ["itself", "child", "unawaited", "map", "in step", "in transaction", "shared", "grandchild", "shared grandchild"]
)  # fmt: skip
def test_only_later_undo_steps_run_wherever_it_has_finished(app, sandbox, paid, ship, done, kind, where):
    child = calling(app, kind, "child", ship)
    if "shared" in where:
        child = child.options(key="parcel")
        child.spawn().result()
    if "grandchild" in where:
        child = calling(app, kind, "middle", awaiting(child))
    call = {
        "itself": ship,
        "unawaited": lambda ctx: ctx.spawn(child),
        "map": lambda ctx: ctx.map("parcels", child, [1]),
        "in step": lambda ctx: ctx.step("hand over", lambda: child.spawn().task_id),
        "in transaction": lambda ctx: ctx.transaction("hand over", lambda tx: tx.spawn(child).task_id),
    }.get(where, awaiting(child))

    async def book(ctx):
        ctx.on_failure("unbook", done.append, "unbook")

    handle = paid(app, kind, call, book, wait).spawn()
    sandbox.drain()
    sandbox.advance(hours=1)
    handle.cancel()
    sandbox.drain()
    assert (done, end_of(handle)) == (["ship", "unbook"], ("cancelled", True))
    with pytest.raises(ActionRefused, match="irreversible"):
        app.engine.requeue_task(handle.task_id)
    assert app.engine.requeue_task(handle.task_id, keep_checkpoints=False).task_id != handle.task_id


@pytest.mark.parametrize("between", [0, 1, 2])
def test_a_cleanup_of_descendants_keeps_the_step(app, sandbox, paid, ship, done, between):
    task = calling(app, "ordinary", "shipper", ship)
    for level in range(between):
        task = calling(app, "ordinary", f"level {level}", awaiting(task))
    handle = paid(app, "ordinary", awaiting(task), wait).spawn()
    sandbox.advance(hours=1)
    app.engine.cleanup(timedelta(seconds=1))
    assert count_tasks(app, "TRUE") == 2
    handle.cancel()
    sandbox.drain()
    assert (done, end_of(handle)) == (["ship"], ("cancelled", True))


@both_kinds
@pytest.mark.parametrize("child_undoes", [False, True])
def test_a_doubt_in_a_child_takes_one_answer(app, sandbox, paid, done, kind, child_undoes):
    child = (
        paid(app, kind, lose_reply, name="child") if child_undoes else calling(app, kind, "child", lose_reply)
    )
    handle = paid(app, kind, awaiting(child), ask_before_undo=False).spawn()
    sandbox.advance(hours=1)
    [question] = app.engine.open_questions()
    assert (done, question.question[:10]) == ([], "Has 'ship'")
    app.answer(question.task_id, "fail")
    sandbox.advance(hours=1)
    assert (done, handle.status()) == (["refund"] * (1 + child_undoes), "failed")


@both_kinds
def test_a_child_without_undo_steps_asks_before_it_fails(app, sandbox, paid, ship, done, kind):
    send = lose_reply
    child = calling(app, kind, "child", lambda ctx: send(ctx))
    handle = paid(app, kind, awaiting(child)).spawn()
    sandbox.advance(hours=1)
    [asked] = app.engine.open_questions()
    assert (done, asked.task_id != handle.task_id) == ([], True)
    send = ship
    app.answer(asked.task_id, "again")
    sandbox.advance(hours=1)
    assert (done, handle.status()) == (["ship"], "completed")


# --- races ------------------------------------------------------------------------------------------------------------


class Gate:
    """Holds up the threads that pass it until a test opens it."""

    def __init__(self) -> None:
        self.reached, self.opened = threading.Event(), threading.Event()

    def hold(self) -> None:
        self.reached.set()
        wait_until(self.opened.is_set)


def before(monkeypatch: pytest.MonkeyPatch, owner: object, name: str, first: Callable[[], object]) -> None:
    method = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args: (first(), method(*args))[1])


def count_tasks(app: Dura, condition: str) -> int:
    query = f"SELECT count(*) FROM tasks WHERE {condition}"
    return app.engine.database.read(lambda connection: connection.execute(query).fetchone()[0])


@both_kinds
@pytest.mark.parametrize("cause", ["cancellation", "failure"])
@pytest.mark.parametrize("first", ["mark", "cancellation"])
def test_the_race_of_a_childs_mark_with_its_cancellation(
    real, clock, monkeypatch, paid, done, kind, cause, first
):
    hurry(monkeypatch)
    marking, shipping, deciding = Gate(), Gate(), Gate()
    before(monkeypatch, Steps, "mark_irreversible", marking.hold)
    # A failed parent has looked for marks by then, and has not cancelled its child yet.
    before(monkeypatch, FamilyStop, "wait", deciding.hold)
    child = calling(
        real, kind, "child", lambda ctx: ctx.step(SHIP, lambda: shipping.hold() or done.append("ship"))
    )
    order = paid(real, kind, awaiting(child), deadline=5 if cause == "failure" else None)
    with real.workers(3):
        handle = order.spawn()
        wait_until(lambda: marking.reached.is_set() and handle.status() == "sleeping")
        if cause == "failure":
            clock.advance(6)
            wait_until(deciding.reached.is_set)
        if first == "mark":
            marking.opened.set()
            wait_until(shipping.reached.is_set)
        if cause == "cancellation":
            handle.cancel()
            assert handle.info().cancelled_too_late is (first == "mark")
        deciding.opened.set()
        wait_until(lambda: handle.status() not in ("pending", "running"))
        marking.opened.set()
        shipping.opened.set()
        wait_until(lambda: count_tasks(real, "task_name = 'child' AND state = 'cancelled'"))
        clock.advance(2)  # The parent looks again.
        wait_until(lambda: handle.info().ended_at)
    assert done == ["ship" if first == "mark" else "refund"]


def test_all_descendants_are_cancelled_before_the_refund(app, sandbox, paid, ship, done):
    task = calling(app, "ordinary", "shipper", wait, ship)
    for level in range(6):
        task = calling(app, "ordinary", f"level {level}", awaiting(task))

    async def watch(ctx):
        ctx.on_failure("count", lambda: done.append(count_tasks(app, "cancellation IS NULL")))

    handle = paid(app, "ordinary", watch, awaiting(task)).spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.advance(hours=1)
    assert done == [0, "refund"]


@pytest.mark.parametrize("overruns", [False, True])
def test_a_cancelled_async_step_may_finish_within_its_timeout(real, monkeypatch, paid, done, overruns):
    hurry(monkeypatch)
    was_told, stop_steps, timeout, limits = asyncio.Event(), Work.stop_steps, asyncio.timeout, []

    async def stop_and_tell(work):
        await stop_steps(work)
        was_told.set()

    async def send(task_id):
        limit = limits[-1]
        await asyncio.to_thread(Variables().run, real.engine.cancel_task, task_id)
        await was_told.wait()
        done.append("ship")
        if overruns:
            limit.reschedule(0)
            await asyncio.Event().wait()

    monkeypatch.setattr(Work, "stop_steps", stop_and_tell)
    monkeypatch.setattr(asyncio, "timeout", lambda seconds: limits.append(timeout(seconds)) or limits[-1])
    step = Step("ship", irreversible=True, timeout=3600)
    order = paid(
        real,
        "async",
        lambda ctx: ctx.step(step, send, ctx.task_id),
        lambda ctx: ctx.step("mail", done.append, "mail"),
    )
    with real.workers(1):
        handle = order.spawn()
        wait_until(lambda: handle.status() == "cancelled" or questions(real))
    assert (done, questions(real)) == (["ship"], ["Has 'ship' happened"] * overruns)
