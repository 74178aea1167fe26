"""When a task goes on after a failure, and what it then remembers."""

import asyncio
from contextvars import Context as Variables
from datetime import timedelta

import pytest

from dura import AsyncContext, Context, GiveUp, RetryStrategy, Step, StoreError
from dura.db.backend import RefusedError
from dura.store.claims import settle
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import rows

HOURLY = RetryStrategy(kind="fixed", base_seconds=3600, jitter_factor=0)


@both_kinds
@pytest.mark.parametrize("deadline", [60, 7200])
def test_a_retry_is_due_no_later_than_the_deadline(app, sandbox, kind, deadline):
    @task_of(app, kind, retry=HOURLY, deadline=deadline)
    async def order(ctx: AsyncContext) -> None:
        raise OSError

    handle = order.spawn()
    sandbox.drain()
    assert handle.info().available_at == sandbox.now + timedelta(seconds=min(deadline, 3600))


@both_kinds
@pytest.mark.parametrize("end", ["failure", "deadline", "cancelled while running"])
def test_an_undo_step_keeps_its_pauses_even_after_the_deadline(app, sandbox, done, kind, end):
    def refund():
        done.append(sandbox.now)
        raise OSError

    @task_of(app, kind, deadline=60)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure(Step("refund", attempts=3, retry=HOURLY), refund)
        if end == "failure":
            raise GiveUp("no")
        if end == "cancelled while running":
            await ctx.step("pack", lambda: Variables().run(handle.cancel))
        await ctx.wait_for_event("never")

    handle = order.spawn()
    sandbox.advance(hours=3)
    assert [(each - done[0]).total_seconds() for each in done] == [0, 3600, 7200]
    assert len(handle.info().runs) == 3


@both_kinds
def test_an_error_of_the_store_costs_a_second_and_no_attempt(app, sandbox, done, monkeypatch, kind):
    def fail_once(*_):
        monkeypatch.undo()
        raise StoreError("disk I/O error")

    @task_of(app, kind, attempts=2, retry=HOURLY)
    async def order(ctx: AsyncContext) -> None:
        await ctx.sleep("courier", 600)
        done.append("attempt")
        raise OSError

    handle = order.spawn()
    monkeypatch.setattr(settle, "_update_task", fail_once)
    sandbox.drain()
    assert handle.info().available_at == sandbox.now + timedelta(seconds=1)
    assert handle.info().runs[0].error_message == "disk I/O error"
    sandbox.advance(hours=3)
    assert (done, handle.status()) == (["attempt"] * 2, "failed")


def test_the_replay_for_undo_steps_meets_the_timeout_that_has_failed_the_task(app, sandbox, done):
    @app.task(attempts=1, ask_before_undo=False)
    async def order(ctx: AsyncContext) -> None:
        try:
            async with asyncio.timeout(None) as limit:
                # On a slow machine, a short timeout could be over before it has set its timer.
                asyncio.get_running_loop().call_later(600 if done else 0.01, limit.reschedule, 0)
                await ctx.step("charge", asyncio.Event().wait)
        except TimeoutError:
            done.append("timeout")
            ctx.on_failure("void", done.append, "void")
            raise

    handle = order.spawn()
    sandbox.drain()
    assert (done, handle.status()) == (["timeout", "timeout", "void"], "failed")


@pytest.mark.parametrize(
    ("has_context", "error", "is_written"),
    [(True, OSError, True), (True, GiveUp, False), (False, OSError, False)],
)
def test_only_a_task_that_may_be_replayed_writes_that_it_owes_nothing(
    app, sandbox, has_context, error, is_written
):
    def plain() -> None:
        raise error("no")

    def with_context(ctx: Context) -> None:
        plain()

    app.task(retry=HOURLY, deadline=60)(with_context if has_context else plain).spawn()
    sandbox.drain()
    owed = rows(app.engine.db_path, "SELECT 1 FROM dura_calls WHERE open_calls IS NOT NULL")
    assert bool(owed) == is_written


def test_a_write_that_the_store_always_refuses_uses_up_the_attempts(app, sandbox, monkeypatch):
    def refuse():
        raise RefusedError("not allowed")

    @app.task(attempts=2)
    def order(ctx: Context) -> None:
        ctx.sleep("courier", 600)

    update = settle._update_task
    monkeypatch.setattr(
        settle, "_update_task", lambda *args: refuse() if "'sleeping'" in args[2] else update(*args)
    )
    handle = order.spawn()
    sandbox.advance(minutes=5)
    info = handle.info()
    assert (info.state, [run.error_message for run in info.runs]) == ("failed", ["not allowed"] * 2)
