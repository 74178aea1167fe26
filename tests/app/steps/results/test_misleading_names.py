"""The names of an application's steps and exceptions do not change what dura does."""

from contextlib import suppress

import pytest

from dura import AsyncContext, Context, GiveUp, Step, TaskFailed, process_task
from dura.actions.action import Target
from dura.actions.perform import perform
from dura.actions.requeue import Requeue
from dura.base.reserved_names import awaited_spawn
from dura.store.steps.failure_reasons import Origin, origin_in
from support.scenarios.kinds import both_kinds, task_of

NAMES = ["GatewayTimeout", "DeadlineExceeded", "EventTimeout", "TaskFailed", "UndoFailed", "StepFailed"]


def error_named(name: str) -> type[Exception]:
    return type(name, (Exception,), {"__module__": "cloud.exceptions"})


def requeue_of(handle) -> Requeue:
    return Requeue(target=Target(task_id=handle.task_id))


def origin_of(handle) -> Origin:
    return origin_in(handle.info().failure_reason)


@both_kinds
@pytest.mark.parametrize(
    ("first", "second"),
    [("send", "resend"), ("send", "send again"), ("send again", "send"), ("try again now", "try now")],
)
def test_a_requeue_brings_back_the_children_of_the_step_that_failed(sandbox, app, done, kind, first, second):
    outage = [True]

    @app.task
    def mail(to: str) -> None:
        if outage:
            raise GiveUp("down")
        done.append(to)

    @task_of(app, kind)
    async def newsletter(ctx: AsyncContext) -> None:
        if (await ctx.try_map(first, mail, ["first"])).failures:
            await ctx.map(second, mail, ["second"])

    handle = newsletter.spawn()
    sandbox.drain()
    outage.clear()
    assert len(perform(app.engine, requeue_of(handle), "ann").family) == 1
    handle.result()
    assert done == ["second"]


@pytest.mark.parametrize(
    ("step", "spawn"),
    [
        ("result of send", "send"),
        ("result of send again", "send again"),
        ("result of send again again", "send again"),
        ("result of call again again", "call"),
        ("result of other again", None),
        ("send", None),
    ],
)
def test_a_wait_belongs_to_the_longest_spawn_that_fits(step, spawn):
    assert awaited_spawn(step, {"send", "send again", "call"}) == spawn


@pytest.mark.combining(2)
@both_kinds
@pytest.mark.parametrize("in_step", [True, False])
@pytest.mark.parametrize("name", NAMES)
def test_a_requeue_leaves_a_handled_child_alone(sandbox, app, done, kind, in_step, name):
    outage = [True]

    @app.task
    def charge() -> None:
        done.append("card")
        raise GiveUp("declined")

    def invoice() -> None:
        if outage:
            raise error_named(name)("504")

    @task_of(app, kind, attempts=1)
    async def order(ctx: AsyncContext) -> None:
        try:
            await ctx.gather(await ctx.spawn(charge))
        except TaskFailed:
            if in_step:
                await ctx.step(Step("invoice", attempts=1), invoice)
            invoice()

    handle = order.spawn()
    sandbox.drain()
    assert (handle.info().failure_reason["type"], origin_of(handle)) == (name, Origin.APPLICATION)
    outage.clear()
    assert perform(app.engine, requeue_of(handle), "ann").family == ()


@pytest.mark.parametrize("name", NAMES)
def test_the_plan_names_the_failure_that_stays(sandbox, app, name):
    def upload() -> None:
        raise GiveUp("down")

    @app.task(attempts=1)
    def export(ctx: Context) -> None:
        with suppress(Exception):
            ctx.step("upload", upload)
        ctx.step("alert", str)
        raise error_named(name)("not exported")

    handle = export.spawn()
    sandbox.drain()
    assert requeue_of(handle).plan(app.engine.database).task.remedy == ("--from-step=upload",)


@pytest.mark.parametrize("name", NAMES)
def test_the_sandbox_gives_the_exception_that_has_failed_the_task(sandbox, app, done, name):
    error = error_named(name)("504")

    def refund() -> None:
        done.append("refund")
        if len(done) == 1:
            raise ConnectionError

    @app.task(attempts=1, ask_before_undo=False)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", refund)
        raise error

    handle = order.spawn()
    sandbox.advance(hours=1)
    with pytest.raises(TaskFailed) as failed:
        handle.result()
    assert (failed.value.__cause__, done) == (error, ["refund"] * 2)


@pytest.mark.parametrize("origin", sorted(set(Origin) - {Origin.APPLICATION}))
def test_the_engine_stores_the_origin_of_its_own_errors(sandbox, app, origin):
    def refuse() -> None:
        raise GiveUp("no")

    child = app.task(refuse)

    @app.task(attempts=1, deadline=600)
    def order(ctx: Context) -> None:
        if origin is Origin.UNDOING:
            ctx.on_failure("refund", refuse)
        if origin in (Origin.OTHER_TASK, Origin.UNDOING):
            child.spawn().result()
        ctx.wait_for_event("never", timeout=60 if origin is Origin.TIMEOUT else None)

    handle = order.spawn()
    sandbox.advance(hours=1)
    assert handle.info().failure_reason["origin"] == origin_of(handle) == origin


@pytest.mark.parametrize(
    ("error", "origin"),
    [
        (TaskFailed("no", task_id="child", kind="OSError"), "task"),
        (error_named("TaskFailed")(), "application"),
        (error_named("UndoFailed")(), "application"),
        (OSError(), None),
    ],
)
def test_a_handler_of_the_engine_stores_the_origin_of_its_error(engine, error, origin):
    def handler(*_):
        raise error

    task_id = engine.spawn_task(name="job", params=None, max_attempts=1).task_id
    process_task(engine, handlers={"job": handler}, task=engine.claim_task(worker_id="w"))
    assert engine.get_task(task_id).failure_reason.get("origin") == origin
