"""What `check_deploy` says when the condition of a patch is removed."""

import pytest

from dura import AsyncContext, Context, GiveUp
from dura.testing import UnsafeDeploy, check_deploy
from support.scenarios.kinds import both_kinds, task_of

BEFORE, PATCHED, REMOVED = range(3)

REFUSED = [("unsafe", "removed_patch", "pay later", 1)]


def found(app, **options):
    try:
        report = check_deploy(app, **options)
    except UnsafeDeploy as error:
        report = error.report
    return [
        (each.judgement, each.kind, each.recorded, each.count)
        for each in report.findings
        if each.judgement != "safe"
    ]


class Shop:
    """Orders are charged at once. A patch in the first line has new ones charged on delivery."""

    def __init__(self, sandbox, app, kind, done):
        self.sandbox, self.release = sandbox, BEFORE

        @task_of(app, kind)
        async def order(ctx: AsyncContext, number: int, is_abroad: bool) -> None:
            is_later = not is_abroad and (
                self.release == REMOVED or (self.release == PATCHED and ctx.patched("pay later"))
            )
            if not is_later:
                await ctx.step("charge", done.append, number)
            await ctx.wait_for_event(f"packed {number}")
            await ctx.wait_for_event(f"delivered {number}")
            if is_later:
                await ctx.step("charge on delivery", done.append, number)
            done.append(f"end of {number}")

        self._order = order

    def place(self, number, release, *, is_abroad=False):
        self.release = release
        handle = self._order.spawn(number, is_abroad)
        self.sandbox.drain()
        return handle


@pytest.fixture
def shop(sandbox, app, kind, done):
    return Shop(sandbox, app, kind, done)


@both_kinds
@pytest.mark.parametrize("is_requeued", [False, True])
def test_a_task_that_has_stored_false_needs_the_patch_until_it_ends(sandbox, app, shop, is_requeued):
    old = shop.place(1, BEFORE)
    shop.release = PATCHED
    app.emit("packed 1")
    sandbox.drain()
    if is_requeued:
        old.cancel()
        sandbox.drain()
        app.engine.requeue_task(old.task_id)
    assert found(app) == []
    shop.release = REMOVED
    assert found(app) == REFUSED
    with pytest.raises(
        UnsafeDeploy, match=r"(?s)`ctx.patched\('pay later'\)` was false for it.*allow=\[.pay later.\]"
    ):
        check_deploy(app)
    assert found(app, allow=["pay later"]) == [("allowed", "removed_patch", "pay later", 1)]
    shop.release = PATCHED
    app.emit("delivered 1")
    sandbox.drain()
    shop.release = REMOVED
    assert found(app) == []


@both_kinds
@pytest.mark.parametrize("state", ["sleeping", "completed", "cancelled"])
@pytest.mark.parametrize("pause", [0, 60])
def test_a_task_that_has_slept_since_before_a_first_patch_needs_it(sandbox, app, shop, done, state, pause):
    shop.place(1, BEFORE)
    sandbox.advance(pause)
    newer = shop.place(2, PATCHED)
    if state == "completed":
        app.emit("packed 2")
        app.emit("delivered 2")
    elif state == "cancelled":
        newer.cancel()
    sandbox.advance(pause)
    assert (newer.status(), found(app)) == (state, [])
    shop.place(3, REMOVED)
    assert found(app) == REFUSED
    assert found(app, allow=["pay *"]) == [("allowed", "removed_patch", "pay later", 1)]
    assert state != "completed" or done.count("end of 2") == 1  # The end of a completed task is not replayed.


@both_kinds
def test_a_patch_that_only_other_parameters_lead_to_is_not_removed(app, shop):
    shop.place(1, PATCHED, is_abroad=True)
    shop.place(2, PATCHED)
    assert found(app) == []


def test_tasks_that_have_not_begun_or_not_come_to_a_later_patch_do_not_need_it(sandbox, app):
    release = BEFORE

    @app.task
    def order(ctx: Context, number: int) -> None:
        ctx.wait_for_event(f"confirmed {number}")
        if release == REMOVED or (release == PATCHED and ctx.patched("pay later")):
            ctx.step("invoice", int)
        ctx.wait_for_event("delivered")

    order.spawn(1)
    sandbox.advance(60)
    release = PATCHED
    app.emit("confirmed 2")
    order.spawn(2)
    sandbox.advance(60)
    order.spawn(3)
    release = REMOVED
    assert found(app) == []


def test_a_false_patch_is_still_asked_for_by_a_task_that_is_being_undone(sandbox, app):
    release = BEFORE

    @app.task
    def order(ctx: Context) -> None:
        if release == PATCHED:
            ctx.patched("pay later")
        ctx.on_failure("refund", int, "no number")
        ctx.wait_for_event("refused")
        raise GiveUp("refused")

    handle = order.spawn()
    sandbox.drain()
    release = PATCHED
    app.emit("refused")
    sandbox.drain()
    assert (handle.status(), found(app)) == ("sleeping", [])
    release = REMOVED
    assert found(app) == REFUSED
