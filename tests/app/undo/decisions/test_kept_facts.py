"""What a task has registered, and what it has done irreversibly, survives crashes, restarts, requeues and cleanups."""

import threading
from contextlib import suppress
from datetime import timedelta

import pytest

from app.stored import stored
from dura import AsyncContext, Context, Dura, GiveUp, Step, StepFailed
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of

pytestmark = pytest.mark.server

SHIP = Step("ship", irreversible=True)


def questions(app):
    return [(each.task_id, each.step) for each in app.engine.open_questions()]


def undo_rows(app):
    sql = "SELECT step_name, undo_kind FROM dura_calls WHERE undo_kind IS NOT NULL ORDER BY undo_position"
    return [tuple(row) for row in stored(app, sql)]


def lose_reply(done):
    done.append("called")
    raise TimeoutError


def cancel(sandbox, handle):
    handle.cancel()
    sandbox.advance("1h")


# --- registered undo steps --------------------------------------------------------------------------------


def test_an_undo_step_is_stored_with_the_next_outcome(app, sandbox):
    seen = []

    @app.task
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", int)
        async with ctx.on_exit("unlock", int):
            await ctx.step("charge", int)
            await ctx.step("inside", lambda: seen.append(undo_rows(app)))
        await ctx.step("after", lambda: seen.append(undo_rows(app)))

    order.spawn().result()
    assert seen == [[("refund", "on_failure"), ("unlock", "on_exit")], [("refund", "on_failure")]]
    assert stored(app, "SELECT step_name FROM dura_calls") == [("refund",)]


@both_kinds
@pytest.mark.parametrize("wait", ["result", "gather", "map"])
@pytest.mark.parametrize("end", ["cancellation", "deadline"])
def test_the_work_of_a_completed_child_is_undone(app, sandbox, done, kind, wait, end):
    @app.task(queue="bank")
    def charge(amount: int) -> int:
        done.append("charge")
        return amount

    @task_of(app, kind, deadline="30m")
    async def order(ctx: AsyncContext) -> None:
        if wait == "map":
            [paid] = await ctx.map("charges", charge, [7])
        elif wait == "gather":
            [paid] = await ctx.gather(await ctx.spawn(charge, 7))
        else:
            child = await ctx.spawn(charge, 7)
            paid = await child.aresult() if kind == "async" else child.result()
        app.emit("paid")
        ctx.on_failure("refund", done.append, f"refund {paid}")
        await ctx.step("ship", done.append, "ship")

    app.engine.pause_queue("bank")
    handle = order.spawn()
    sandbox.drain()
    app.engine.pause_queue("default")
    app.engine.resume_queue("bank")
    sandbox.advance("1h" if end == "deadline" else "1m")
    if end == "cancellation":
        handle.cancel()
    app.engine.resume_queue("default")
    sandbox.drain()
    assert done == ["charge", "refund 7"]
    assert stored(app, "SELECT 1 FROM events WHERE event_name = 'paid'") == []


def test_a_changed_spawn_keeps_its_place_among_the_undo_steps(app, sandbox, done):
    carrier = "post"

    @app.task
    def shipment(ctx: Context, carrier: str) -> None:
        ctx.step(SHIP, done.append, "ship")

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        shipment.spawn(carrier)
        ctx.on_failure("release", done.append, "release")
        ctx.wait_for_event("returned")

    handle = order.spawn()
    sandbox.drain()
    carrier = "courier"
    cancel(sandbox, handle)
    assert done == ["ship", "release"]


def test_a_deadline_between_a_step_and_the_next_line_keeps_the_refund(real, clock, done, monkeypatch):
    monkeypatch.setattr(
        "dura.app.execution.failures.timeouts._REGISTERING_SECONDS", 60
    )  # For a slow machine.
    charged = threading.Event()

    @real.task(deadline=5)
    def order(ctx: Context) -> None:
        ctx.on_failure("release", done.append, "release")
        ctx.step("charge", done.append, "charge")
        if not charged.is_set():
            charged.set()
            wait_until(lambda: ctx._run.lifecycle.stopped)
        ctx.on_failure("refund", done.append, "refund")
        ctx.step("ship", done.append, "ship")

    with real.workers(2):
        handle = order.spawn()
        wait_until(charged.is_set)
        clock.advance(6)
        wait_until(lambda: handle.status() == "failed")
    assert done == ["charge", "refund", "release"]


# --- the waiver -------------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("shipper", ["child", "grandchild", "found by its key"])
@pytest.mark.parametrize("cleans_up", [False, True])
def test_the_restart_of_a_child_keeps_the_waiver(app, sandbox, done, kind, shipper, cleans_up):
    @app.task
    def parcel(ctx: Context) -> None:
        ctx.step(SHIP, done.append, "ship")

    keyed = parcel.options(key="p1")

    @task_of(app, kind)
    async def delivery(ctx: AsyncContext, round_: int = 0) -> None:
        if round_ == 0 and shipper == "child":
            await ctx.step(SHIP, done.append, "ship")
        elif round_ == 0:
            await ctx.gather(await ctx.spawn(parcel if shipper == "grandchild" else keyed))
        await ctx.sleep("track", "1d")
        await ctx.restart(round_ + 1)

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        delivery.spawn().result()

    if shipper == "found by its key":
        keyed.spawn()
    handle = order.spawn()
    sandbox.advance("3d")
    if cleans_up:
        app.engine.cleanup(timedelta(0))
        assert app.find(name="parcel") == []
    cancel(sandbox, handle)
    assert (handle.status(), handle.info().cancelled_too_late, done) == ("cancelled", True, ["ship"])


@both_kinds
@pytest.mark.parametrize("in_child", [False, True])
def test_the_next_round_of_a_task_is_refunded_although_the_last_has_shipped(
    app, sandbox, done, kind, in_child
):
    @app.task
    def parcel(ctx: Context) -> None:
        ctx.step(SHIP, done.append, "ship")

    @task_of(app, kind)
    async def subscription(ctx: AsyncContext, month: int = 1) -> None:
        ctx.on_failure("refund", done.append, f"refund {month}")
        await ctx.wait_for_event(f"packed {month}")
        await (ctx.gather(await ctx.spawn(parcel)) if in_child else ctx.step(SHIP, done.append, "ship"))
        await ctx.restart(month + 1)

    handle = subscription.spawn()
    app.emit("packed 1")
    sandbox.drain()
    cancel(sandbox, handle)
    assert done == ["ship", "refund 2"]


@both_kinds
@pytest.mark.parametrize("in_child", [False, True])
@pytest.mark.parametrize("how", [{"keep_checkpoints": False}, {"from_step": "charge"}], ids=str)
def test_a_requeue_that_goes_back_keeps_the_waiver(app, sandbox, done, kind, in_child, how):
    @app.task
    def parcel(ctx: Context) -> None:
        ctx.step(SHIP, done.append, "ship")

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        await ctx.step("charge", int)
        await ctx.sleep("pack", "1d")
        await (ctx.gather(await ctx.spawn(parcel)) if in_child else ctx.step(SHIP, done.append, "ship"))
        await ctx.wait_for_event("delivered")

    handle = order.spawn()
    sandbox.advance("2d")
    app.engine.cancel_task(handle.task_id, undo=False)
    app.engine.requeue_task(handle.task_id, **how)
    sandbox.drain()
    cancel(sandbox, handle)
    assert (handle.status(), done) == ("cancelled", ["ship"])


def test_the_cleanup_of_a_middle_generation_keeps_the_waiver(app, sandbox, done):
    @app.task
    def parcel(ctx: Context) -> None:
        ctx.step(SHIP, done.append, "ship")
        ctx.sleep("track", "2d")

    @app.task
    def depot() -> None:
        parcel.spawn()

    @app.task
    def warehouse() -> None:
        depot.spawn()

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        warehouse.spawn()
        ctx.wait_for_event("delivered")

    handle = order.spawn()
    for _ in range(3):
        sandbox.advance("1d")
        app.engine.cleanup(timedelta(0))
    cancel(sandbox, handle)
    assert done == ["ship"]


@both_kinds
def test_an_independent_child_waives_nothing(app, sandbox, done, kind):
    @app.task
    def apology(ctx: Context) -> None:
        ctx.step(Step("mail", irreversible=True), done.append, "apology")

    def refuse() -> None:
        raise GiveUp("sold out")

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        try:
            await ctx.step("reserve", refuse)
        except StepFailed:
            await ctx.spawn(apology)
            await ctx.sleep("linger", "1m")
            raise

    order.spawn()
    sandbox.advance("1h")
    assert done == ["apology", "refund"]


# --- unknown outcomes -------------------------------------------------------------------------------------


@pytest.mark.combining(3)
@both_kinds
@pytest.mark.parametrize("option", ["once", "irreversible"])
@pytest.mark.parametrize("end", ["cancellation", "deadline", "deadline in a paused queue"])
@pytest.mark.parametrize("has_undo", [False, True])
def test_a_task_asks_about_an_unknown_outcome_before_it_ends(app, sandbox, done, kind, option, end, has_undo):
    @task_of(app, kind, deadline=None if end == "cancellation" else "3s")
    async def order(ctx: AsyncContext) -> None:
        if has_undo:
            ctx.on_failure("release", done.append, "release")
        await ctx.step(Step("pay", **{option: True}), lose_reply, done)

    handle = order.spawn()
    sandbox.drain()
    if end == "cancellation":
        handle.cancel()
    elif end == "deadline in a paused queue":
        app.engine.pause_queue("default")
        sandbox.advance("1h")
        app.engine.resume_queue("default")
    sandbox.advance("1h")
    assert (questions(app), set(done)) == ([(handle.task_id, "dura.undo")], {"called"})
    done.clear()
    app.answer(handle, "fail")
    sandbox.advance("1h")
    status = "cancelled" if end == "cancellation" else "failed"
    assert (handle.status(), questions(app), done) == (status, [], ["release"] * has_undo)


@both_kinds
def test_again_does_not_repeat_a_once_step_whose_question_a_deadline_has_interrupted(
    app, sandbox, done, kind
):
    @task_of(app, kind, deadline="1m")
    async def order(ctx: AsyncContext) -> None:
        await ctx.step(Step("pay", once=True), lose_reply, done)

    handle = order.spawn()
    sandbox.advance("1h")
    app.answer(handle, "again")
    sandbox.advance("1h")
    assert (questions(app), done) == ([(handle.task_id, "pay")], ["called"])


def test_a_resource_stays_while_the_task_asks_about_an_earlier_attempt(app, sandbox, done):
    replies = [GiveUp("the label was used"), TimeoutError()]

    def ship() -> None:
        raise replies.pop()

    @app.task
    def order(ctx: Context) -> None:
        with ctx.on_exit("close", done.append, "close"):
            ctx.step(SHIP, ship)

    handle = order.spawn()
    sandbox.advance("1h")
    assert (questions(app), done) == ([(handle.task_id, "dura.undo")], [])
    app.answer(handle, "fail")
    sandbox.drain()
    assert (handle.status(), done) == ("failed", ["close"])


# --- a result that cannot be stored -----------------------------------------------------------------------


def unstorable_order(app: Dura, kind, done, step):
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> object:
        ctx.on_failure("refund", done.append, "refund")
        with suppress(StepFailed):
            return await ctx.step(step, lambda: done.append("ship") or object())
        return await ctx.step("other carrier", done.append, "other carrier")

    return order


@both_kinds
@pytest.mark.parametrize("step", ["ship", SHIP], ids=["plain", "irreversible"])
def test_a_step_whose_result_cannot_be_stored_waits_for_that_result(app, sandbox, done, kind, step):
    handle = unstorable_order(app, kind, done, step).spawn()
    sandbox.advance("1h")
    [asked] = app.engine.open_questions()
    assert (done, "its result cannot be stored" in asked.question) == (["ship"], True)
    app.answer(handle, {"result": "label 7"})
    assert (handle.result(), done) == ("label 7", ["ship"])


@both_kinds
@pytest.mark.parametrize(
    ("step", "status", "effects"),
    [
        ("ship", "cancelled", ["ship", "refund"]),
        (Step("ship", once=True), "sleeping", ["ship"]),
        (SHIP, "cancelled", ["ship"]),
    ],
    ids=["plain", "once", "irreversible"],
)
def test_a_cancellation_treats_a_step_that_has_returned_as_done(
    app, sandbox, done, kind, step, status, effects
):
    handle = unstorable_order(app, kind, done, step).spawn()
    sandbox.advance("1h")
    cancel(sandbox, handle)
    assert (handle.status(), done) == (status, effects)
    if step == "ship":
        assert stored(app, "SELECT kind FROM dura_discrepancies") == [("undo_unknown",)]
