"""`handle.info()`: what a program can learn about a task."""

import asyncio
from datetime import timedelta
from json import JSONDecodeError, loads

import pytest

from dura import AsyncContext, Context, Dura, Step
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of

pytestmark = pytest.mark.server


def test_info_has_the_arguments_metadata_parent_and_times(sandbox: Sandbox, app: Dura) -> None:
    @app.task(queue="mail", priority=3)
    def child(ctx: Context, to: str) -> None:
        ctx.wait_for_event("never")

    @app.task
    def parent(ctx: Context) -> str:
        return child.spawn("ada").task_id

    spawned_at, hour = sandbox.now, timedelta(hours=1)
    handle = parent.options(meta={"tenant": "acme"}, delay=hour).spawn()
    assert handle.info().available_at == spawned_at + hour
    sandbox.advance(hour)
    info = asyncio.run(handle.ainfo())
    assert (info.enqueued_at, info.started_at, info.ended_at) == (spawned_at, sandbox.now, sandbox.now)
    waiting = app.info(info.result)
    assert (waiting.name, waiting.queue, waiting.priority, waiting.params) == (
        "child",
        "mail",
        3,
        {"to": "ada"},
    )
    assert (waiting.meta, waiting.parent_id, waiting.available_at) == ({"tenant": "acme"}, info.task_id, None)


@pytest.mark.parametrize("undoes", [False, True])
@both_kinds
def test_each_attempt_has_the_class_of_the_error_inside_its_step(
    sandbox: Sandbox, app: Dura, kind: str, undoes: bool
) -> None:

    @task_of(app, kind, ask_before_undo=False)
    async def job(ctx: AsyncContext) -> None:
        if undoes:
            ctx.on_failure("undo", int)
        await ctx.step(Step("parse", attempts=2), loads, "{")

    handle = job.spawn()
    sandbox.advance(hours=1)
    info = handle.info()
    assert (info.state, info.failure_reason["type"]) == ("failed", JSONDecodeError.__name__)
    assert [run.error_class for run in info.runs] == ["json.decoder.JSONDecodeError"] * 2


def test_a_task_that_was_replaced_names_its_successor(app, sandbox):
    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", int)
        ctx.sleep("rest", "1d")

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert handle.info().replaced_by is None
    successor = app.engine.requeue_task(handle.task_id).task_id
    assert (handle.info().state, handle.info().replaced_by) == ("cancelled", successor)
    assert app.info(successor).replaced_by is None


def test_status_does_not_decode_the_result(app, sandbox, monkeypatch):
    handle = app.task(name="report")(lambda: ["line"] * 1_000).spawn()
    sandbox.drain()
    monkeypatch.setattr("dura.store.queries.engine_queries.decode", lambda _: pytest.fail("it was decoded"))
    assert handle.status() == "completed"
