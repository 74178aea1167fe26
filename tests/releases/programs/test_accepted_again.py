"""What worked under 2.1.0-dev and was refused by 2.1.0 works."""

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, Rate, TaskFailed, Transaction
from support.processes.sandboxes import sandbox_on
from support.scenarios.kinds import both_kinds, task_of


@pytest.fixture
def app(server):
    with sandbox_on(server):
        yield Dura("app.db")


@both_kinds
@pytest.mark.parametrize("in_step", [False, True])
def test_returning_the_bool_of_emit_for_none_calls_the_function_once(app, kind, in_step):
    calls = []

    def announce() -> None:
        calls.append("announce")
        return app.emit("placed")

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        return await ctx.step("announce", announce) if in_step else announce()

    with pytest.raises(EventTimeout if in_step else TaskFailed, match="NotStorable"):
        order.spawn().result()
    assert calls == ["announce"]


def test_a_step_that_stored_the_none_of_emit_gets_it_again(app):
    @app.task
    def order(ctx: Context) -> list[bool | None]:
        return [ctx.step("announce", app.emit, "placed"), ctx.step("new", app.emit, "new")]

    handle = order.spawn()
    app.engine.checkpoint(task_id=handle.task_id, step_name="announce", fn=lambda: None)
    assert handle.result() == [None, True]


@both_kinds
def test_a_transaction_that_stored_the_none_of_emit_gets_it_again(app, kind):
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> list[bool | None]:
        return [await ctx.transaction(name, Transaction.emit, name) for name in ("announce", "new")]

    handle = order.spawn()
    app.engine.checkpoint(task_id=handle.task_id, step_name="announce", fn=lambda: None)
    assert handle.result() == [None, True]


@both_kinds
def test_steps_may_have_the_names_of_the_engines_waits_where_they_cannot_be_confused(app, kind):
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> list[str]:
        names = [await ctx.step(name, str, name) for name in ("dura.awaited", "dura.limit")]
        await ctx.sleep("dura.rate", 0)
        return names

    assert order.spawn().result() == ["dura.awaited", "dura.limit"]

    @task_of(app, kind, rate=Rate("api", 1, per=1))
    async def limited(ctx: AsyncContext) -> None:
        await ctx.sleep("dura.rate", 60)

    with pytest.raises(TaskFailed, match="reserved"):
        limited.spawn().result()
