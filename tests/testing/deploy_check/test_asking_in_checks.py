"""What the sandbox and the checks of replays and deploys say about a task that asks before its undo steps."""

import asyncio

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, GiveUp, Step, TaskFailed
from dura.testing import UnsafeDeploy, check_deploy
from support.scenarios.kinds import both_kinds, task_of

PLACES = ["between", "step", "child"]


def shop(kind, done, bug=None, *, charge="charge", ship="ship", refund="refund"):
    """Return a version of a shop, and its task. `bug` says where that version goes wrong."""
    app = Dura("app.db", attempts=2, ask_before_undo=True)

    def check(place):
        if bug == place:
            raise NameError("adress")

    def send():
        check("step")
        done.append("ship")

    @app.task
    def label() -> None:
        check("child")

    @task_of(app, kind, name="order")
    async def order(ctx: AsyncContext) -> str:
        await ctx.step(charge, done.append, "charge")
        ctx.on_failure(refund, done.append, "refund")
        check("early")
        await ctx.step("pack", done.append, "pack")
        check("between")
        if bug == "refused":
            raise GiveUp("out of stock")
        child = await label.aspawn() if kind == "async" else label.spawn()
        await child.aresult() if kind == "async" else child.result()
        await ctx.step(ship, send)
        return "shipped"

    return app, order


def asking(sandbox, kind, done, bug):
    app, order = shop(kind, done, bug)
    handle = order.spawn()
    sandbox.advance(hours=1)
    assert [each.step for each in app.engine.open_questions()] == ["dura.undo"]
    return app, handle


def report_of(app):
    try:
        return check_deploy(app)
    except UnsafeDeploy as error:
        return error.report


def found(app):
    return [(each.judgement, each.kind, each.step, each.recorded) for each in report_of(app).findings]


def causes(error):
    return [] if error is None else [error, *causes(error.__cause__)]


# --- the sandbox ------------------------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("bug", PLACES)
def test_result_says_that_the_task_asks_and_how_to_answer(sandbox, done, kind, bug):
    app, handle = asking(sandbox, kind, done, bug)
    now = sandbox.now
    with pytest.raises(
        EventTimeout, match=r"(?s)It waits for your answer on whether to resume or undo.*adress"
    ) as raised:
        handle.result()
    assert f'app.answer("{handle.task_id}", "again")' in str(raised.value)
    assert "advance" not in str(raised.value)
    assert sandbox.now == now
    origin = causes(raised.value)[-1]
    assert isinstance(origin, NameError)
    assert origin.__traceback__ is not None
    sandbox.add(shop(kind, done)[0])
    app.answer(handle, "again")
    assert (handle.result(), done) == ("shipped", ["charge", "pack", "ship"])


def test_result_names_the_descendant_that_asks_and_no_other_task(sandbox, done):
    app, order = shop("ordinary", done, "step")

    @app.task
    def above(ctx: Context, levels: int) -> str:
        return (above.spawn(levels - 1) if levels else order.spawn()).result()

    @app.task
    def other(ctx: Context) -> None:
        ctx.wait_for_event("never")

    handle, unrelated = above.spawn(1), other.spawn()
    sandbox.advance(hours=1)
    [question] = app.engine.open_questions()
    for result in (handle.result, lambda: asyncio.run(handle.aresult())):
        with pytest.raises(
            EventTimeout, match=rf"(?s)Task {question.task_id} \(order\) waits for your answer.*adress"
        ) as raised:
            result()
        assert f'app.answer("{question.task_id}", "again")' in str(raised.value)
    with pytest.raises(EventTimeout, match="Move the clock"):
        unrelated.result()


@both_kinds
def test_in_immediate_mode_a_task_asks_at_once_and_follows_the_answer(sandbox, done, kind):
    sandbox.immediate = True
    app, order = shop(kind, done, "step")
    handle = order.spawn()
    for answer in ("again", "fail"):
        with pytest.raises(EventTimeout, match="waits for your answer on whether to resume or undo"):
            handle.result()
        app.answer(handle, answer)
    assert done == ["charge", "pack", "refund"]
    with pytest.raises(TaskFailed, match="adress"):
        handle.result()


@pytest.mark.slow
@both_kinds
@pytest.mark.parametrize("bug", ["between", "step"])
def test_check_replay_stops_at_the_question_and_goes_on_after_it(sandbox, done, kind, bug):
    app, order = shop(kind, done, bug)
    handle = sandbox.check_replay(order)
    with pytest.raises(EventTimeout, match="waits for your answer on whether to resume or undo"):
        handle.result()
    sandbox.add(shop(kind, done)[0])
    app.answer(handle, "again")
    assert (handle.result(), done) == ("shipped", ["charge", "pack", "ship"])


# --- the check of a deploy --------------------------------------------------------------------------------------------


@both_kinds
def test_a_bug_between_steps_is_undecided_until_it_is_fixed(sandbox, done, kind):
    app, _ = asking(sandbox, kind, done, "between")
    [finding] = report_of(app).findings
    assert (finding.judgement, finding.kind, finding.source) == (
        "undecided",
        "raises",
        'raise NameError("adress")',
    )
    assert check_deploy(shop(kind, done)[0]).findings == ()
    assert done == ["charge", "pack"]


@both_kinds
def test_a_failed_step_would_be_called_again_and_its_repair_is_not_checked(sandbox, done, kind):
    app, _ = asking(sandbox, kind, done, "step")
    for version in (app, shop(kind, done)[0]):
        [finding] = check_deploy(version).findings
        assert "would call the failed step `ship` after the answer `again`" in finding.message
        assert "cannot show whether you have fixed that step" in finding.message
    assert done == ["charge", "pack"]


@both_kinds
def test_the_failure_of_a_child_is_not_replayed(sandbox, done, kind):
    asking(sandbox, kind, done, "child")
    assert check_deploy(shop(kind, done)[0]).findings == ()


@both_kinds
@pytest.mark.parametrize("bug", PLACES)
def test_a_fix_that_would_harm_the_task_is_not_safe(sandbox, done, kind, bug):
    asking(sandbox, kind, done, bug)
    assert ("undecided", "raises", None, None) in found(shop(kind, done, "early")[0])
    assert ("undecided", "raises", None, None) in found(shop(kind, done, "between")[0])
    assert ("unsafe", "renamed", "pay", "charge") in found(shop(kind, done, charge="pay")[0])
    assert ("unsafe", "lost_undo", None, "refund") in found(shop(kind, done, refund="repay")[0])


@both_kinds
def test_the_failed_step_needs_its_former_name(sandbox, done, kind):
    asking(sandbox, kind, done, "step")
    assert found(shop(kind, done, ship="send")[0]) == [("undecided", "renamed", "send", "ship")]
    assert report_of(shop(kind, done, ship=Step("send", was="ship"))[0]).is_safe


@both_kinds
def test_code_that_gives_the_task_up_on_purpose_is_safe(sandbox, done, kind):
    asking(sandbox, kind, done, "between")
    assert found(shop(kind, done, "refused")[0]) == [("safe", "raises", None, None)]


@both_kinds
@pytest.mark.parametrize("bug", PLACES)
def test_a_task_that_was_cancelled_while_it_asked_is_judged_by_its_undo_steps(sandbox, done, kind, bug):
    app, handle = asking(sandbox, kind, done, bug)
    handle.cancel()
    assert check_deploy(app).findings == ()
    assert found(shop(kind, done, refund="repay")[0]) == [("unsafe", "lost_undo", None, "refund")]
