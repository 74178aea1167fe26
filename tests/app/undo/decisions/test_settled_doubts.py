"""A result by hand settles an irreversible step in doubt wherever the question is asked."""

from contextlib import suppress

import pytest

from cli.program.shop import run_command
from dura import ActionRefused, Context, RetryStrategy, Step, StepFailed

SHIP = Step("ship", irreversible=True, retry=RetryStrategy(kind="fixed", base_seconds=6000))
SHIP_ONCE = Step("ship", irreversible=True, attempts=1)


class Shop:
    """An order with a refund, whose children ship. The carrier takes each parcel, but its reply is lost."""

    def __init__(self, app, sandbox, step=SHIP, *, parcels=1, catches=False):
        self.app, self.sandbox, self.done, self.has_bug = app, sandbox, [], False

        @app.task(attempts=1)
        def shipment(ctx: Context, number: int) -> str:
            label = "unknown"
            with suppress(*([StepFailed] if catches else [])):
                label = ctx.step(step, self.ship)
            ctx.step("insure", self.done.append, "insure")
            return label

        @app.task(attempts=1)
        def order(ctx: Context) -> list[str]:
            ctx.on_failure("refund", self.done.append, "refund")
            children = [shipment.spawn(each) for each in range(parcels)]
            ctx.on_failure("void", self.done.append, "void")
            ctx.sleep("rest", 60)
            if self.has_bug:
                raise KeyError("a bug")
            return [each.result() for each in children]

        self.order = order.spawn()
        sandbox.advance(seconds=1)
        self.children = app.find(name="shipment")

    def ship(self) -> str:
        self.done.append("ship")
        raise TimeoutError("no reply")

    def questions(self):
        self.sandbox.advance(seconds=100)
        return [each.question for each in self.app.engine.open_questions()]

    def child_state(self):
        return self.app.info(self.children[0].task_id).state


@pytest.mark.parametrize("on_child", [False, True])
@pytest.mark.parametrize(
    ("step", "catches", "state"),
    [(SHIP, False, "cancelled"), (SHIP_ONCE, False, "cancelled"), (SHIP_ONCE, True, "completed")],
)
def test_a_cancelled_order_ends_without_a_refund_and_resumes_no_child(
    app, sandbox, capsys, on_child, step, catches, state
):
    shop = Shop(app, sandbox, step, catches=catches)
    shop.order.cancel()
    [question], before = shop.questions(), shop.done.copy()
    assert "`dura set-result`" in question

    task_id = (shop.children[0] if on_child else shop.order).task_id
    told = run_command(capsys, "set-result", app.engine.db_path, task_id, "ship", '--value="L7"')
    assert (told.code, "resumes" in told.out, told.err) == (0, False, "")
    assert (shop.questions(), shop.order.status(), shop.child_state()) == ([], "cancelled", state)
    assert shop.done == [*before, "void"]
    assert run_command(capsys, "check", app.engine.db_path).code == 0


@pytest.mark.parametrize("on_child", [False, True])
@pytest.mark.parametrize("step", [SHIP, SHIP_ONCE])
def test_a_result_is_no_decision_to_undo_and_a_requeue_goes_on_with_it(app, sandbox, capsys, on_child, step):
    shop = Shop(app, sandbox, step)
    shop.has_bug = True
    if step is SHIP:
        app.engine.cancel_task(shop.children[0].task_id, undo=False)
    assert shop.questions()[-1].startswith("Has 'ship' of task")

    app.engine.set_step_result((shop.children[0] if on_child else shop.order).task_id, "ship", "L7")
    [question] = shop.questions()
    assert question.startswith("Resume or undo?")
    assert "may have had its effect" not in question
    assert shop.child_state() == ("cancelled" if step is SHIP else "completed")

    shop.has_bug = False
    if step is SHIP:
        app.engine.requeue_task(shop.children[0].task_id)
    assert run_command(capsys, "requeue", app.engine.db_path, shop.order.task_id).code == 0
    assert (shop.order.result(), shop.done) == (["L7"], ["ship", "insure"])


def test_each_of_several_parcels_needs_its_own_result(app, sandbox):
    shop = Shop(app, sandbox, parcels=2)
    first, second = (each.task_id for each in shop.children)
    shop.order.cancel()
    shop.questions()
    with pytest.raises(ActionRefused, match="2 of its descendants"):
        app.engine.set_step_result(shop.order.task_id, "ship", "L7")

    app.engine.set_step_result(first, "ship", "L7")
    [question] = shop.questions()
    assert (question.startswith(f"Has 'ship' of task {second} happened?"), shop.done) == (True, ["ship"] * 2)
    app.engine.set_step_result(shop.order.task_id, "ship", "L8")
    assert (shop.questions(), shop.done) == ([], ["ship", "ship", "void"])


def test_a_cancelled_child_that_nobody_asks_about_takes_no_result(app, sandbox):
    child = Shop(app, sandbox).children[0]
    app.engine.cancel_task(child.task_id, undo=False)
    with pytest.raises(ActionRefused, match="the task is cancelled"):
        app.engine.set_step_result(child.task_id, "ship", "L7")
