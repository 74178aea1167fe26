"""Cases in which the generated families of `tests/simulations/workflows` have found a requeue or its plan to be wrong."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, Handle
from dura.actions.action import Outcome, Status, Target
from dura.actions.perform import perform
from dura.actions.requeue import Requeue
from dura.testing import Sandbox
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on

pytestmark = [pytest.mark.core, pytest.mark.server]


@pytest.fixture
def sandbox(server: LocalServer | None) -> Iterator[Sandbox]:
    with sandbox_on(server) as sandbox:
        yield sandbox


@pytest.fixture
def app(sandbox: Sandbox) -> Iterator[Dura]:
    yield (app := Dura("app.db"))
    assert app.engine.check() == ()


def requeue(app: Dura, task: Handle[Any], **options: Any) -> Outcome:
    return perform(app.engine, Requeue(target=Target(task_id=task.task_id), **options), "ann")


def test_parallel_sleeps_that_ended_before_the_requeue_do_not_begin_anew(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    async def remind(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.sleep("first", "1h"), ctx.sleep("second", "2h"))

    task = remind.spawn()
    sandbox.drain()
    task.cancel()
    sandbox.advance("3h")
    requeue(app, task)
    sandbox.drain()
    assert task.status() == "completed"


@pytest.mark.parametrize("how", ["spawn", "step", "map"])
def test_a_child_whose_spawn_an_earlier_requeue_forgot_does_not_return(
    app: Dura, sandbox: Sandbox, how: str
) -> None:
    sent = []

    @app.task
    def mail(ctx: Context, to: str) -> None:
        ctx.sleep("until the morning", "1h")
        ctx.step("send", sent.append, to)

    @app.task
    def order(ctx: Context) -> None:
        if how == "spawn":
            mail.spawn("ann")
        elif how == "step":
            ctx.step("book", lambda: mail.spawn("ann").task_id)
        else:
            ctx.map("mails", mail, ["ann"])
        ctx.sleep("pack", "1d")

    task = order.spawn()
    sandbox.drain()
    task.cancel(children=False)
    sandbox.drain()
    requeue(app, task, keep_checkpoints=False)
    sandbox.drain()
    task.cancel()
    sandbox.drain()
    assert len(requeue(app, task).family) == 1
    sandbox.advance("2d")
    assert (task.status(), sent) == ("completed", ["ann"])


def test_a_requeue_waits_for_a_child_of_a_step_that_is_still_being_cancelled(
    app: Dura, sandbox: Sandbox
) -> None:
    sent = []

    @app.task(queue="mail")
    def mail(ctx: Context) -> None:
        ctx.sleep("until the morning", "1h")
        ctx.step("send", sent.append, "invoice")

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("book", lambda: mail.spawn().task_id)
        ctx.sleep("pack", "1d")

    task = order.spawn()
    sandbox.drain()
    app.engine.pause_queue("mail")
    task.cancel()
    sandbox.drain()
    early = requeue(app, task)
    assert early.status is not Status.DONE
    assert early.text.endswith("Wait until that descendant has ended.")
    app.engine.resume_queue("mail")
    sandbox.drain()
    requeue(app, task)
    sandbox.advance("2d")
    assert (task.status(), sent) == ("completed", ["invoice"])


def test_a_requeue_that_spawns_a_failed_child_again_gives_no_advice_about_it(
    app: Dura, sandbox: Sandbox
) -> None:
    @app.task
    def mail() -> None:
        raise GiveUp("no server")

    @app.task(attempts=1)
    def order(ctx: Context) -> None:
        mail.spawn().result()

    task = order.spawn()
    sandbox.drain()

    def remedy(**options: Any) -> tuple[str, ...] | None:
        plan = Requeue(target=Target(task_id=task.task_id), **options).plan(app.engine.database)
        assert plan is not None
        return plan.task.remedy

    assert (remedy(keep_checkpoints=False), remedy(children="none")) == (None, ("--with-children",))
