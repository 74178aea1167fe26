"""An answer counts only for the question that was shown."""

import asyncio
from functools import partial

import pytest

from dura import AsyncContext, Context, Question
from dura.base.states import State
from dura.store.operators.task_with_run import find_task
from dura.store.waits.wake_runs import make_pending
from dura.testing import UnsafeDeploy, check_deploy
from support.stores.stores import rows


def payout_of(app, bill, done, *, is_async):
    def payout(ctx: Context) -> None:
        is_approved = ctx.ask("approve", "Pay?", details=bill["amount"])
        ctx.wait_for_event("booked")
        ctx.sleep("Thursday", "1d")
        ctx.sleep("Friday", "1d")
        if is_approved:
            ctx.step("pay", done.append, bill["amount"])

    async def async_payout(ctx: AsyncContext) -> None:
        is_approved = await ctx.ask("approve", "Pay?", details=bill["amount"])
        await ctx.wait_for_event("booked")
        await ctx.sleep("Thursday", "1d")
        await ctx.sleep("Friday", "1d")
        if is_approved:
            await ctx.step("pay", done.append, bill["amount"])

    return app.task(name="payout")(async_payout if is_async else payout)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("second_answer", [False, True])
def test_a_question_that_changes_during_later_waits_is_asked_again(
    sandbox, app, done, is_async, second_answer
):
    bill = {"amount": 100}
    handle = payout_of(app, bill, done, is_async=is_async).spawn()
    sandbox.drain()
    app.answer(handle, True)
    app.emit("booked")
    sandbox.advance("36h")
    bill["amount"] = 900
    with pytest.raises(UnsafeDeploy, match="would ask `approve` again") as unsafe:
        check_deploy(app)
    assert len(unsafe.value.report.findings) == 1
    sandbox.advance("3d")
    assert (done, [each.details for each in app.engine.open_questions()]) == ([], [900])
    app.answer(handle, second_answer)
    sandbox.drain()
    assert (handle.status(), done) == ("completed", [900] * second_answer)


def test_only_the_changed_one_of_several_questions_is_asked_again(sandbox, app):
    prices = {"legal": 1, "price": 100}

    @app.task
    def deal(ctx: Context) -> list[bool]:
        answers = ctx.ask_all(*(Question(name, "Agreed?", details=price) for name, price in prices.items()))
        ctx.sleep("think it over", "1d")
        return answers

    handle = deal.spawn()
    sandbox.drain()
    for name in prices:
        app.answer(handle, True, question=name)
    sandbox.drain()
    prices["price"] = 900
    sandbox.advance("2d")
    assert [each.step for each in app.engine.open_questions()] == ["price"]
    app.answer(handle, False, question="price")
    sandbox.drain()
    assert handle.result() == [True, False]


def test_a_child_that_changes_the_details_does_not_void_its_approval(sandbox, app):
    balance = [100]

    @app.task
    def pay() -> None:
        balance[0] = 0

    @app.task
    def payout(ctx: Context) -> None:
        if ctx.ask("approve", "Pay?", details=balance[0]):
            pay.spawn().result()

    handle = payout.spawn()
    sandbox.drain()
    app.answer(handle, True)
    sandbox.drain()
    assert handle.status() == "completed"


def test_a_cancelled_task_is_undone_without_a_new_question(sandbox, app, done):
    amount = [100]

    @app.task
    def payout(ctx: Context) -> None:
        if ctx.ask("approve", f"Pay {amount[0]}?"):
            ctx.on_failure("release", done.append, "release")
            ctx.sleep("Friday", "1d")

    handle = payout.spawn()
    sandbox.drain()
    app.answer(handle, True)
    sandbox.drain()
    amount[0] = 900
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["release"])


def test_a_question_that_the_code_no_longer_reaches_is_closed_until_it_does(sandbox, app):
    is_deployed = False

    async def approval(ctx: AsyncContext) -> None:
        if is_deployed:
            await ctx.wait_for_event("booked")
        await ctx.ask("approve", "Pay?")

    @app.task
    async def payout(ctx: AsyncContext) -> None:
        await asyncio.gather(approval(ctx), ctx.sleep("Friday", "1d"))

    payout.spawn()
    sandbox.drain()
    is_deployed = True
    sandbox.advance("2d")
    assert not app.engine.open_questions()
    app.emit("booked")
    sandbox.drain()
    assert [each.step for each in app.engine.open_questions()] == ["approve"]


@pytest.mark.parametrize("is_asleep", [True, False], ids=["asleep at it", "about to check it"])
def test_each_dropped_answer_is_in_the_log_on_the_page_and_in_the_new_question(
    sandbox, app, caplog, is_asleep
):
    details = {"amount": 49}

    @app.task
    def payout(ctx: Context) -> bool:
        return ctx.ask("approve", "Pay?", details=details)

    handle = payout.spawn()
    sandbox.drain()
    for drops, payee in enumerate(("ada", "bob"), 1):
        if not is_asleep:
            app.engine.database.write(partial(wake, task_id=handle.task_id))
        app.answer(handle, True)
        details[payee] = "a second payee"
        sandbox.drain()
        [question] = app.engine.open_questions()
        assert (
            question.question
            == "Pay? (The last answer was dropped: the question has changed since it was shown)"
        )
        assert (
            caplog.text.count("'approve' changed after it was answered, so that answer was dropped") == drops
        )
    assert rows(app.engine.db_path, "SELECT kind, step_name FROM dura_discrepancies") == [
        ("asked_again", "approve")
    ]
    app.answer(handle, False)
    assert handle.result() is False


def wake(tx, task_id):
    make_pending(tx, find_task(tx, task_id).run, State.SLEEPING, available_at=tx.now)
