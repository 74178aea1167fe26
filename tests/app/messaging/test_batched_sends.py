"""A send is still known as one after its outcome has been stored in a batch of step results."""

from dura import AsyncContext
from dura.actions.action import Target
from dura.actions.spawn_actions import RerunFromStep
from dura.app.calls import send_message
from dura.monitor.describe_preview import sentences
from support.scenarios.kinds import both_kinds, task_of


def inbox_of(app):
    return app.task(name="inbox")(lambda: None).options(delay="1d").spawn()


async def send(ctx, receiver, message, key=None):
    if isinstance(ctx, AsyncContext):
        return await receiver.asend(message, key=key)
    return receiver.send(message, key=key)


def warnings_of_rerun(app, handle):
    plan = RerunFromStep(target=Target(task_id=handle.task_id), step="prepare").plan(app.engine.database)
    return [each.text for each in sentences([plan], "app.db", app.engine.now()) if each.is_warning]


@both_kinds
def test_the_plan_of_a_rerun_warns_that_the_key_of_a_send_is_used_up(real, kind):
    inbox = inbox_of(real)

    @task_of(real, kind)
    async def order(ctx: AsyncContext, key: str | None) -> None:
        await ctx.step("prepare", int)
        await send(ctx, inbox, "paid", key)
        await ctx.step("pack", int)

    keys = ["receipt 1", "receipt 2", "receipt 3"]
    unkeyed, *keyed = handles = [order.spawn(key) for key in (None, *keys)]
    with real.workers(4):  # A sandbox does not batch the writes of async tasks.
        for handle in handles:
            handle.result(60)
    assert warnings_of_rerun(real, unkeyed) == []
    for key, handle in zip(keys, keyed, strict=True):
        [warning] = warnings_of_rerun(real, handle)
        assert ("no new effect" in warning, key in warning, "pack" in warning) == (True, True, False)


@both_kinds
def test_the_plan_also_warns_of_a_send_whose_worker_has_lost_its_claim(sandbox, app, kind, monkeypatch):
    inbox, send_in_step = inbox_of(app), send_message.send_in_step

    def release_and_send(*arguments):
        monkeypatch.setattr(send_message, "send_in_step", send_in_step)
        app.engine.release_task(handle.task_id)  # The batch then refuses the outcome, which is stored alone.
        return send_in_step(*arguments)

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("prepare", int)
        await send(ctx, inbox, "paid", "receipt")
        await ctx.step("pack", int)

    monkeypatch.setattr(send_message, "send_in_step", release_and_send)
    handle = order.spawn()
    sandbox.advance(seconds=10)
    assert handle.status() == "completed"
    [warning] = warnings_of_rerun(app, handle)
    assert ("no new effect" in warning, "receipt" in warning) == (True, True)
