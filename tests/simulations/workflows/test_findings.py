"""What the generated families have found after repairs, each as a small program or a seed."""

from contextlib import suppress

import pytest

from dura import Context, Dura, GiveUp, Step, StepFailed, TaskFailed
from dura.records import Want
from simulations.operators import operating, plan_oracle
from simulations.orders import asking, irreversible
from support.processes.sandboxes import sandbox_on
from support.stores.pools import seen

pytestmark = pytest.mark.slow


@pytest.fixture
def sandbox(server):
    with sandbox_on(server) as sandbox:
        yield sandbox


def refuse() -> None:
    raise GiveUp("refused")


def reports(app, handle):
    found = seen(app.engine, Want(task_id=handle.task_id)).task.discrepancies
    return [(each.kind, each.child_id or each.step_name) for each in found]


def test_an_undone_order_stops_the_successor_of_its_shipment(sandbox):
    app, done, shipments = Dura("shop.db"), [], []

    @app.task
    def shipment(ctx: Context):
        shipments.append(ctx.task_id)
        ctx.on_failure("unpack", done.append, "unpack")
        ctx.step("pack", list if done else refuse)
        ctx.sleep("packing", "2d")
        ctx.step("ship", done.append, "ship")

    @app.task
    def newsletter():
        pass

    @app.task
    def order(ctx: Context):
        ctx.on_failure("refund", done.append, "refund")
        newsletter.spawn()
        with suppress(TaskFailed):
            shipment.spawn().result()
        ctx.sleep("support", "1d")
        refuse()

    order.spawn()
    sandbox.advance("1h")
    app.engine.requeue_task(shipments[0])
    sandbox.advance("3d")
    assert done == ["unpack", "unpack", "refund"]


def test_an_order_that_was_held_during_its_charge_does_not_lose_its_refund_in_silence(sandbox):
    app, done = Dura("shop.db"), []

    def charge():
        done.append("charge")
        app.engine.cancel_task(handle.task_id, undo=False)

    @app.task
    def order(ctx: Context):
        with suppress(StepFailed):
            ctx.step("sms", refuse)
        ctx.on_failure("refund", done.append, "refund")
        ctx.step("charge", charge)

    handle = order.spawn()
    sandbox.advance("1h")
    app.engine.requeue_task(handle.task_id)
    handle.cancel()
    sandbox.advance("1h")
    assert "refund" in done or reports(app, handle) == [("undo_left", "refund")]


def test_an_undone_order_stops_a_parcel_that_was_requeued_without_its_shipment(sandbox):
    app, done = Dura("shop.db"), []

    @app.task(name="parcel")
    def parcel(ctx: Context):
        ctx.sleep("packing", "2d")
        ctx.step("ship", done.append, "ship")

    @app.task(name="shipment")
    def shipment(ctx: Context):
        parcel.spawn().result()

    @app.task
    def order(ctx: Context):
        ctx.on_failure("refund", done.append, "refund")
        with suppress(TaskFailed):
            shipment.spawn().result()
        ctx.sleep("support", "1d")
        refuse()

    handle = order.spawn()
    sandbox.advance("1h")
    app.engine.cancel_task(app.find(name="shipment")[0].task_id, children=True)
    sandbox.advance("1h")
    app.engine.requeue_task(app.find(name="parcel")[0].task_id)
    sandbox.advance("3d")
    assert (done, handle.status()) == (["refund"], "failed")


def test_a_lost_undo_step_is_reported_while_another_undo_step_keeps_failing(sandbox):
    app, done, broken = Dura("shop.db", ask_before_undo=True, attempts=1), [], {"express", "refund"}

    def work(name):
        if name in broken:
            raise ConnectionError(name)
        done.append(name)

    @app.task
    def order(ctx: Context):
        ctx.on_failure("refund", work, "refund")
        try:
            ctx.step("express", work, "express")
        except StepFailed:
            ctx.on_failure("recall", work, "recall")
            ctx.step("post", work, "post")
            raise
        ctx.step("confirm", refuse)

    handle = order.spawn()
    sandbox.advance("1h")
    broken.remove("express")
    app.answer(handle.task_id, "again", allow="*")
    sandbox.advance("1h")
    app.answer(handle.task_id, "fail")
    sandbox.advance("1h")
    assert (done, reports(app, handle)) == (["post", "express"], [("undo_left", "recall")])

    broken.remove("refund")
    app.engine.requeue_task(handle.task_id)
    sandbox.advance("1h")
    assert (done, reports(app, handle)) == (["post", "express", "refund"], [("undo_left", "recall")])


@pytest.fixture
def order_with_an_apology(sandbox):
    """Fail after an irreversible step in a handler, pass that handler by after a requeue, and fail again."""
    app, done = Dura("shop.db"), []

    @app.task
    def order(ctx: Context):
        try:
            ctx.step("reserve", list if done else refuse)
        except StepFailed:
            ctx.step(Step("apologise", irreversible=True), done.append, "apologise")
            raise
        ctx.on_failure("release", done.append, "release")
        ctx.step("charge", refuse)

    handle = order.spawn()
    sandbox.advance("1h")
    app.engine.requeue_task(handle.task_id, allow="*")
    sandbox.advance("1h")
    return app, handle, done


def test_a_person_decides_on_an_undo_step_that_was_registered_after_an_irreversible_step_of_an_earlier_run(
    order_with_an_apology, sandbox
):
    app, handle, done = order_with_an_apology
    [asked] = app.engine.open_questions()
    assert (done, "The irreversible step 'apologise' has finished" in asked.question) == (["apologise"], True)
    app.answer(handle, "fail")
    sandbox.drain()
    assert done == ["apologise", "release"]


def test_a_task_is_cancelled_right_after_a_step_in_the_handler_of_a_child_got_its_result(sandbox):
    app = Dura("shop.db")

    @app.task
    def shipment():
        refuse()

    @app.task
    def order(ctx: Context):
        try:
            shipment.spawn().result()
        except TaskFailed:
            ctx.step("apologise", refuse)

    handle = order.spawn()
    sandbox.advance("1h")
    app.engine.set_step_result(handle.task_id, "apologise", None)
    handle.cancel()
    sandbox.advance("1h")
    assert handle.status() == "cancelled"


@pytest.mark.parametrize("seed", [7000013, 7000439, 7000496, 7000562, 321945559])
def test_a_family_can_be_repaired_after_a_task_was_cancelled_above_its_handler(seed):
    assert asking.judge(asking.operate(seed)) == []


@pytest.mark.parametrize(
    "seed",
    [7100492, 306241621, 7100707, 9100018],
    ids=["child", "successor", "grandchild", "item of a cancelled map"],
)
def test_a_task_that_is_requeued_before_its_cancelled_ancestor_is_undone_is_stopped(seed):
    source = irreversible.source_of(seed)
    assert set(irreversible.judge(source, irreversible.operate(source, seed))) <= {"undone", "kept"}


@pytest.mark.parametrize(
    "seed", [908205079, 323659547], ids=["successor of a grandchild", "child of an undo step"]
)
def test_no_descendant_has_an_irreversible_effect_after_the_undoing(seed):
    source = irreversible.source_of(seed)
    assert set(irreversible.judge(source, irreversible.operate(source, seed))) <= irreversible.HARMLESS


def test_the_advised_requeue_tries_the_child_again_that_the_task_has_failed_for():
    assert plan_oracle.judge(operating.operate(986764263)) == []


@pytest.mark.parametrize(
    "seed", [668230350, 9100357, 101761639], ids=["itself", "its ancestor", "with its child"]
)
def test_a_task_that_an_undoing_has_cancelled_goes_on_if_an_operator_cancels_too(seed):
    assert plan_oracle.judge(operating.operate(seed)) == []


def test_a_requeued_child_returns_with_its_parent_although_the_parent_had_once_cancelled_it():
    assert plan_oracle.judge(operating.operate(101761611)) == []
