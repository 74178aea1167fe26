"""What `give_up_on` means once a task has begun to undo."""

import pytest

from dura import AsyncContext, Dura, GiveUp, Step
from dura.monitor import Monitor
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want
from support.scenarios.kinds import both_kinds, task_of


class DeclinedError(Exception):
    pass


def warns_of_missed_undo(app):
    with Monitor(app.engine.database.address, clock=app.engine.now) as monitor:
        found = problems(monitor.snapshot(with_verdict(Want())), app.engine.now())
    return any("may have missed an undo step" in each.sentence for each in found)


@both_kinds
@pytest.mark.parametrize("give_up_on", [Exception, lambda error: True], ids=["class", "function"])
def test_a_replay_that_misses_an_undo_step_is_retried_although_the_task_gives_up_on_all_errors(
    sandbox, app, done, kind, give_up_on
):
    outages = []

    @task_of(app, kind, give_up_on=give_up_on, ask_before_undo=False)
    async def order(ctx: AsyncContext) -> None:
        if outages:
            raise outages.pop()
        await ctx.step("charge", done.append, "charge")
        ctx.on_failure("refund", done.append, "refund")
        await ctx.sleep("returns", "14d")

    handle = order.spawn()
    sandbox.drain()
    outages.append(ConnectionError("the settings cannot be read"))
    handle.cancel()
    sandbox.drain()
    assert (outages, done) == ([], ["charge"])
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("cancelled", ["charge", "refund"])


@both_kinds
@pytest.mark.parametrize(
    ("give_up_on", "is_bug"),
    [(DeclinedError, False), (lambda error: isinstance(error, DeclinedError), False), (KeyError, True)],
    ids=["class", "function", "other class"],
)
def test_an_error_in_give_up_on_is_not_reported_as_a_bug_that_may_hide_an_undo_step(
    sandbox, app, done, kind, give_up_on, is_bug
):
    @task_of(app, kind, give_up_on=give_up_on, attempts=1, ask_before_undo=False)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("release", done.append, "release")
        if not await ctx.step("charge", bool):
            raise DeclinedError
        ctx.on_failure("refund", done.append, "refund")

    handle = order.spawn()
    sandbox.drain()
    assert (handle.status(), done, warns_of_missed_undo(app)) == ("failed", ["release"], is_bug)


@both_kinds
@pytest.mark.parametrize(("of_task", "of_step", "calls"), [(DeclinedError, (), 3), ((), DeclinedError, 1)])
def test_only_its_own_give_up_on_ends_the_retries_of_an_undo_step(
    sandbox, done, kind, of_task, of_step, calls
):
    def refund():
        done.append("refund")
        raise DeclinedError

    @task_of(Dura("app.db", attempts=3), kind, give_up_on=of_task)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("release", done.append, "release")
        ctx.on_failure(Step("refund", give_up_on=of_step), refund)
        raise GiveUp("sold out")

    handle = order.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("failed", ["refund"] * calls + ["release"])
