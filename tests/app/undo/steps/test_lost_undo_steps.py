"""After a repair, an undo step that was registered runs, is waived by an irreversible step, or is reported."""

from contextlib import suppress

import pytest

from app.stored import stored
from dura import AsyncContext, Context, GiveUp, Step, StepFailed, TaskFailed
from dura.actions.action import Target
from dura.actions.cancel import Cancel
from dura.actions.perform import perform
from dura.actions.requeue import Requeue
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.task.explain import advice
from dura.records import Want
from support.stores.pools import seen

SHIP = Step("ship", irreversible=True)


class Services:
    def __init__(self):
        self.effects, self.down = [], set()

    def call(self, name: str) -> None:
        if name in self.down:
            raise ConnectionError(name)
        self.effects.append(name)

    def step(self, ctx, step):
        return ctx.step(step, self.call, getattr(step, "name", step))

    def undo(self, ctx, name):
        ctx.on_failure(name, self.call, name)


@pytest.fixture
def shop():
    return Services()


def reported(app, kind):
    return [row[0] for row in stored(app, f"SELECT step_name FROM dura_discrepancies WHERE kind = '{kind}'")]


def requeue(app, task_id):
    """Requeue a task, and return the steps of which its plan has warned."""
    request = Requeue(target=Target(task_id=task_id), allow=("*",))
    risks = request.plan(app.engine.database).risks
    perform(app.engine, request, "ann")
    return [step for _, step in risks]


def leave_out(app, sandbox, handle, step):
    """Answer the question of a task whose replay does not reach the undo step `step`."""
    [asked] = app.engine.open_questions()
    assert f"the undo step {step!r}" in asked.question
    app.answer(handle, "fail")
    sandbox.advance("1h")


def cancelled_after_again(app, sandbox, shop, order, *, down, recovers):
    shop.down = down
    handle = app.task(order, ask_before_undo=True).spawn()
    sandbox.advance("1h")
    if recovers:
        shop.down = set()
    app.answer(handle.task_id, "again", allow="*")
    sandbox.advance("5s")
    handle.cancel()
    sandbox.advance("1h")
    return handle


@pytest.mark.parametrize("is_async", [False, True])
def test_a_refund_behind_a_retrying_step_runs(app, sandbox, shop, is_async):
    def ordinary(ctx: Context):
        with suppress(StepFailed):
            shop.step(ctx, "sms")
        shop.undo(ctx, "refund")
        shop.step(ctx, "charge")

    async def awaiting(ctx: AsyncContext):
        with suppress(StepFailed):
            await shop.step(ctx, "sms")
        shop.undo(ctx, "refund")
        await shop.step(ctx, "charge")

    order = awaiting if is_async else ordinary
    handle = cancelled_after_again(app, sandbox, shop, order, down={"sms", "charge"}, recovers=False)
    assert (handle.status(), shop.effects, reported(app, "undo_left")) == ("cancelled", ["refund"], [])


def test_a_held_task_remembers_its_refund(app, sandbox, shop):
    @app.task
    def order(ctx: Context):
        if not ctx.wait_for_event("opted out", timeout="1h", default=False):
            shop.undo(ctx, "refund")
            shop.step(ctx, "charge")

    shop.down = {"charge"}
    handle = order.spawn()
    sandbox.advance(3605)
    perform(app.engine, Cancel(target=Target(task_id=handle.task_id), undo=False), "ann")
    requeue(app, handle.task_id)
    sandbox.advance("5s")
    handle.cancel()
    sandbox.advance("1h")
    assert (handle.status(), shop.effects, reported(app, "undo_left")) == ("cancelled", ["refund"], [])


def warned(app, handle):
    """The undo steps that the task's page names, and the number of tasks in the store's warning."""
    found = seen(app.engine, with_verdict(Want(task_id=handle.task_id)))
    steps = [each.step_name for each in found.task.discrepancies if each.kind == "undo_left"]
    return steps, sum(each.tasks for each in found.discrepancies if each.kind == "undo_left")


def held_and_sent_back(app, sandbox, order, **how):
    handle = app.task(order).spawn()
    sandbox.advance("1h")
    app.engine.cancel_task(handle.task_id, undo=False)
    app.engine.requeue_task(handle.task_id, **(how or {"keep_checkpoints": False}))
    return handle


def paid_order(shop):
    def order(ctx: Context):
        shop.step(ctx, "charge")
        shop.undo(ctx, "refund")
        ctx.sleep("packing", "1d")
        shop.step(ctx, SHIP)
        ctx.sleep("delivery", "1d")

    return order


@pytest.mark.parametrize("how", [{"keep_checkpoints": False}, {"from_step": "charge"}], ids=str)
def test_a_refund_survives_a_requeue_that_goes_back(app, sandbox, shop, how):
    handle = held_and_sent_back(app, sandbox, paid_order(shop), **how)
    handle.cancel()
    sandbox.advance("1h")
    assert (handle.status(), shop.effects, warned(app, handle)) == (
        "cancelled",
        ["charge", "refund"],
        ([], 0),
    )


@pytest.mark.parametrize("how", [{"keep_checkpoints": False}, {"from_step": "charge"}], ids=str)
@pytest.mark.parametrize("end", ["cancelled", "failed"])
def test_a_refund_that_a_requeue_has_put_out_of_reach_is_reported(app, sandbox, shop, how, end):
    handle = held_and_sent_back(app, sandbox, paid_order(shop), **how)
    shop.down = {"charge"}
    sandbox.advance("5s")
    assert warned(app, handle) == ([], 0)
    if end == "cancelled":
        handle.cancel()
    sandbox.advance("1h")
    if end == "failed":
        app.answer(handle, "fail")
        sandbox.advance("1h")
    leave_out(app, sandbox, handle, "refund")
    assert (handle.status(), shop.effects, warned(app, handle)) == (end, ["charge"], (["refund"], 1))
    app.engine.acknowledge_task(handle.task_id)
    assert warned(app, handle) == (["refund"], 0)


@pytest.mark.parametrize(
    ("after", "undo", "effects"),
    [("1h", True, ["refund"]), ("1h", False, []), ("25h", True, ["ship"]), ("25h", False, ["ship"])],
)
def test_a_refund_that_is_registered_again_is_not_reported(app, sandbox, shop, after, undo, effects):
    handle = held_and_sent_back(app, sandbox, paid_order(shop))
    sandbox.advance(after)
    app.engine.cancel_task(handle.task_id, undo=undo)
    sandbox.advance("1h")
    assert (shop.effects[2:], warned(app, handle)) == (effects, ([], 0))


def test_a_refund_before_the_step_of_a_requeue_runs_and_is_not_reported(app, sandbox, shop):
    handle = held_and_sent_back(app, sandbox, with_voucher(shop), from_step="book")
    handle.cancel()
    sandbox.advance("1h")
    assert (shop.effects, warned(app, handle)) == (["book", "refund"], ([], 0))


def test_a_shipped_order_that_goes_back_is_not_told_to_refund(app, sandbox, shop):
    handle = app.task(paid_order(shop)).spawn()
    sandbox.advance("25h")
    app.engine.cancel_task(handle.task_id, undo=False)
    app.engine.requeue_task(handle.task_id, keep_checkpoints=False)
    handle.cancel()
    sandbox.advance("1h")
    assert (shop.effects, warned(app, handle)) == (["charge", "ship"], ([], 0))


@pytest.mark.parametrize("then", ["exit", "restart"])
def test_a_step_that_has_run_or_belongs_to_an_earlier_round_is_not_reported(app, sandbox, shop, then):
    def order(ctx: Context, is_last: bool = False):
        if not is_last:
            with ctx.on_exit("unlock", shop.call, "unlock"):
                ctx.wait_for_event("go")
            if then == "restart":
                ctx.restart(True)
        raise GiveUp("sold out")

    handle = held_and_sent_back(app, sandbox, order)
    app.emit("go")
    sandbox.advance("1h")
    assert (handle.status(), shop.effects, warned(app, handle)) == ("failed", ["unlock"], ([], 0))


def with_voucher(shop):
    def order(ctx: Context):
        shop.undo(ctx, "refund")
        try:
            shop.step(ctx, "book")
        except StepFailed:
            shop.step(ctx, "voucher")
            shop.undo(ctx, "revoke")
            raise
        ctx.sleep("pickup", "2d")

    return order


@pytest.mark.parametrize("recovers", [False, True])
def test_a_task_waits_for_you_if_a_requeue_has_led_it_past_an_undo_step(app, sandbox, shop, recovers):
    handle = cancelled_after_again(app, sandbox, shop, with_voucher(shop), down={"book"}, recovers=recovers)
    assert (handle.status(), "refund" in shop.effects) == ("sleeping", False)
    leave_out(app, sandbox, handle, "revoke")
    assert (handle.status(), reported(app, "undo_left"), shop.effects[-1]) == (
        "cancelled",
        ["revoke"],
        "refund",
    )


def test_a_task_that_does_not_ask_reports_an_undo_step_that_is_out_of_reach(app, sandbox, shop):
    handle = app.task(paid_order(shop), ask_before_undo=False).spawn()
    sandbox.advance("1h")
    app.engine.cancel_task(handle.task_id, undo=False)
    app.engine.requeue_task(handle.task_id, keep_checkpoints=False)
    shop.down = {"charge"}
    sandbox.advance("1h")
    assert (handle.status(), warned(app, handle)) == ("failed", (["refund"], 1))


@pytest.mark.parametrize("how", ["again", "requeue"])
def test_a_cancelled_task_with_a_typo_is_not_resumed_but_undone_after_the_fix(app, sandbox, shop, how):
    has_typo = False

    @app.task
    def order(ctx: Context):
        shop.undo(ctx, "release")
        if has_typo:
            raise NameError("numbr")
        shop.step(ctx, "charge")
        shop.undo(ctx, "refund")
        ctx.sleep("packing", "1h")
        shop.step(ctx, "ship")

    handle = order.spawn()
    sandbox.drain()
    has_typo = True
    handle.cancel()
    for is_fixed in (False, True):
        sandbox.advance("1d")
        assert (handle.status(), shop.effects) == ("sleeping", ["charge"])
        found = seen(app.engine, with_verdict(Want(task_id=handle.task_id)))
        [problem] = problems(found, sandbox.now)
        assert "only the undo steps that it reaches" in problem.advice
        assert "only the undo steps that it reaches" in advice(found.task.why[-1])
        has_typo = not is_fixed
        app.answer(handle, "again") if how == "again" else requeue(app, handle.task_id)
    sandbox.advance("1d")
    assert (handle.status(), shop.effects) == ("cancelled", ["charge", "refund", "release"])


@pytest.mark.parametrize("in_child", [False, True])
def test_a_shipped_order_is_not_told_to_refund(app, sandbox, shop, in_child):
    def send(ctx: Context):
        shop.step(ctx, "pack")
        shop.step(ctx, SHIP)

    def order(ctx: Context):
        try:
            shipment.spawn().result() if in_child else send(ctx)
        except StepFailed, TaskFailed:
            shop.undo(ctx, "refund")
            raise
        ctx.wait_for_event("delivered")

    shipment = app.task(send)
    handle = cancelled_after_again(app, sandbox, shop, order, down={"pack"}, recovers=True)
    assert (handle.info().cancelled_too_late, reported(app, "undo_left")) == (True, [])
    [row] = stored(app, "SELECT unused FROM dura_discrepancies WHERE kind = 'irreversible'")
    assert row[0] == '["refund"]'
    requeue(app, handle.task_id)
    app.emit("delivered")
    handle.result()
    assert shop.effects == ["pack", "ship"]


def test_the_shipment_of_a_successor_prevents_the_refund(app, sandbox, shop):
    @app.task(ask_before_undo=False)
    def shipment(ctx: Context):
        shop.undo(ctx, "unpack")
        shop.step(ctx, "pack")
        shop.step(ctx, SHIP)

    @app.task
    def order(ctx: Context):
        shop.undo(ctx, "refund")
        with suppress(TaskFailed):
            shipment.spawn().result()
        ctx.wait_for_event("delivered")

    shop.down = {"pack"}
    handle = order.spawn()
    sandbox.advance("1h")
    shop.down = set()
    requeue(app, app.find(name="shipment")[0].task_id)
    sandbox.advance("1h")
    handle.cancel()
    sandbox.advance("1h")
    assert (shop.effects, handle.info().cancelled_too_late) == (["unpack", "pack", "ship"], True)


@pytest.mark.parametrize("by_hand", [False, True])
def test_each_requeue_after_a_refund_warns(app, sandbox, shop, by_hand):
    @app.task
    def order(ctx: Context):
        try:
            shop.step(ctx, "ship")
        except StepFailed:
            shop.step(ctx, "refund")
            raise

    shop.down = {"ship", "refund"} if by_hand else {"ship"}
    handle = order.spawn()
    sandbox.advance("1h")
    if by_hand:
        app.engine.set_step_result(handle.task_id, "refund", None)
        sandbox.advance("1h")
    for _ in range(2):
        assert requeue(app, handle.task_id) == ["refund"]
        sandbox.advance("1h")
