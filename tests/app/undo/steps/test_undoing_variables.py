"""An undo step sees the application's context variables as they were at its registration."""

from contextvars import ContextVar
from threading import Thread

from dura import AsyncContext, Context, GiveUp, current_context
from support.scenarios.kinds import both_kinds, task_of

tenant: ContextVar[str | None] = ContextVar("tenant", default=None)


@both_kinds
def test_each_undo_step_sees_the_values_of_its_registration(app, sandbox, done, kind):
    def note():
        done.append((current_context().current_step.name, tenant.get()))

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("before", note)
        for name in ("acme", "zenith"):
            token = tenant.set(name)
            ctx.on_failure(f"refund {name}", note)
            tenant.reset(token)
        tenant.set("later")
        await ctx.ask("ship", "Ship it?")

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert done == [("refund zenith", "zenith"), ("refund acme", "acme"), ("before", None)]
    assert handle.status() == "cancelled"


def test_an_async_undo_step_sees_them_and_spawns_children(app, sandbox, done):
    @app.task
    def tell(name: str) -> None:
        done.append((name, app.info(current_context().task_id).parent_id))

    async def refund():
        await tell.aspawn(tenant.get())

    @app.task(attempts=1)
    async def order(ctx: AsyncContext) -> None:
        tenant.set("acme")
        ctx.on_failure("refund", refund)
        raise GiveUp("no")

    handle = order.spawn()
    sandbox.drain()
    assert done == [("acme", handle.task_id)]


def test_one_that_a_thread_registers_sees_what_the_hooks_have_set(app, sandbox, done):
    class Tenants:
        def running(self, ctx):
            tenant.set("acme")
            yield

    app.hook(Tenants())

    @app.task(attempts=1)
    def order(ctx: Context) -> None:
        thread = Thread(target=ctx.on_failure, args=("refund", lambda: done.append(tenant.get())))
        thread.start()
        thread.join()
        raise GiveUp("no")

    order.spawn()
    sandbox.drain()
    assert done == ["acme"]
