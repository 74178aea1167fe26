"""All readers agree on which calls of a task have begun and not finished."""

import pytest

from dura import ActionRefused, AsyncContext, GiveUp
from support.kinds import both_kinds, task_of


def refuse() -> str:
    raise GiveUp("no")


@both_kinds
@pytest.mark.parametrize("how", [{"keep_checkpoints": False}, {"from_step": "choose"}])
def test_a_step_of_a_discarded_past_gets_no_result(sandbox, app, done, kind, how):
    world = {"way": "air"}

    @task_of(app, kind)
    async def trip(ctx: AsyncContext) -> None:
        if await ctx.step("choose", world.get, "way") == "air":
            await ctx.step("fly", refuse)
        await ctx.step("hotel", str)
        ctx.on_failure("cancel hotel", done.append, "cancel hotel")
        await ctx.wait_for_event("leave")

    handle = trip.spawn()
    sandbox.drain()
    world["way"] = "rail"
    app.engine.requeue_task(handle.task_id, **how)
    sandbox.drain()
    with pytest.raises(ActionRefused, match="no such step"):
        app.engine.set_step_result(handle.task_id, "fly", "by hand")
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["cancel hotel"])
