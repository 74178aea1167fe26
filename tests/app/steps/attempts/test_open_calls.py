"""All readers agree on which calls of a task have begun and not finished."""

import pytest

from dura import ActionRefused, AsyncContext, GiveUp
from dura.store.steps import step_attempts
from dura.store.steps.task_history import read_history
from support.scenarios.kinds import both_kinds, task_of


def refuse() -> str:
    raise GiveUp("no")


def position_of(app, handle):
    """Return the last finished call, and the current calls of each record that has some."""

    def read(connection):
        (run_id,) = connection.execute(
            "SELECT last_attempt_run FROM tasks WHERE task_id = ?", (handle.task_id,)
        ).fetchone()
        history = read_history(connection, handle.task_id, run_id)
        last = next(history.finished_calls(()), None)
        assert step_attempts.last_finished(connection, handle.task_id)[0] == last
        assert step_attempts.owed(connection, handle.task_id) == history.owed
        found = {
            "tried": [
                step
                for step, is_open in step_attempts.tried_steps(connection, handle.task_id).items()
                if is_open
            ],
            "waits": history.reached_waits(),
            "owed": history.owed and list(history.owed.open),
            "requeue": history.requeued_from and list(history.requeued_from.open),
        }
        return last, {record: names for record, names in found.items() if names}

    return app.engine.database.read(read)


def test_the_records_follow_a_task_through_a_failure_a_requeue_and_a_deploy(sandbox, app):
    code = {"ship": refuse, "event": "delivery"}

    @app.task
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", str)
        await ctx.step("ship", code["ship"])
        await ctx.wait_for_event(code["event"], timeout=60)

    handle = order.spawn()
    sandbox.drain()
    assert position_of(app, handle) == ("ship", {})

    app.engine.requeue_task(handle.task_id)
    assert position_of(app, handle) == ("charge", {"tried": ["ship"], "requeue": ["ship"]})

    code["ship"] = str
    sandbox.drain()
    last, found = position_of(app, handle)
    assert (last, found["waits"], found["owed"]) == ("ship", ["delivery"], ["delivery"])
    assert "tried" not in found

    code["event"] = "receipt"
    sandbox.advance(seconds=61)
    assert position_of(app, handle)[1]["waits"] == ["receipt"]

    handle.cancel()
    sandbox.drain()
    app.engine.requeue_task(handle.task_id, keep_checkpoints=False)
    assert position_of(app, handle) == (None, {})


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
