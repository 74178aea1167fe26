"""A cancellation takes the children that a running step still spawns, and spares those of undo steps."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from dura import AsyncContext, Context, Debounce, Dura, Limit, Transaction
from dura.base.store_address import is_server
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of

pytestmark = pytest.mark.server


@pytest.fixture
def mail(app: Dura, done: list[object]) -> Any:
    @app.task(limit=Limit("mail"))
    def mail(text: str) -> None:
        done.append(text)

    return mail


def cancel_from_outside(app: Dura, task_id: str, **how: bool) -> None:
    """As an operator does: on another thread, so outside the task and its transaction."""
    with ThreadPoolExecutor(1) as thread:
        thread.submit(app.engine.cancel_task, task_id, **how).result()
        thread.submit(app.engine.close)


def family(app: Dura) -> list[tuple[str, str | None]]:
    """The states and cancellations of all tasks, the oldest first."""
    query = "SELECT state, cancellation FROM tasks ORDER BY rowid"
    return app.engine.database.read(lambda connection: connection.execute(query).fetchall())


@both_kinds
@pytest.mark.parametrize("children", [True, False])
def test_what_a_step_spawns_after_the_cancellation_shares_the_fate_of_the_earlier_children(
    app: Dura, sandbox: Sandbox, done: list[object], mail: Any, kind: str, children: bool
) -> None:
    def plan(task_id: str) -> None:
        mail.spawn("early")
        cancel_from_outside(app, task_id, children=children)
        mail.spawn("late")
        mail.options(key="keyed", delay="1h").spawn("keyed")

    @task_of(app, kind)
    async def campaign(ctx: AsyncContext) -> None:
        await ctx.step("plan", plan, ctx.task_id)

    campaign.spawn()
    sandbox.advance(days=1)
    parent, *others = family(app)
    assert parent[0] == "cancelled"
    assert parent[1] is not None
    assert others == [parent if children else ("completed", None)] * 3
    assert done == ([] if children else ["early", "late", "keyed"])


def test_a_late_child_keeps_its_delay_when_it_is_requeued(
    app: Dura, sandbox: Sandbox, done: list[object], mail: Any
) -> None:
    spawned = []

    def plan(task_id: str) -> None:
        cancel_from_outside(app, task_id)
        spawned.append(mail.options(delay="2d").spawn("late"))

    @app.task
    def campaign(ctx: Context) -> None:
        ctx.step("plan", plan, ctx.task_id)

    campaign.spawn()
    sandbox.drain()
    app.engine.requeue_task(spawned[0].task_id)
    sandbox.advance(days=1)
    assert done == []
    sandbox.advance(days=1)
    assert done == ["late"]


def test_the_late_children_of_a_child_belong_to_the_same_cancellation(
    app: Dura, sandbox: Sandbox, mail: Any
) -> None:
    @app.task
    def region(ctx: Context) -> None:
        def plan() -> None:
            cancel_from_outside(app, root.task_id)
            mail.spawn("late")

        ctx.step("plan", plan)

    @app.task
    def campaign(ctx: Context) -> None:
        region.spawn().result()

    root = campaign.spawn()
    sandbox.drain()
    assert family(app) == [("cancelled", family(app)[0][1])] * 3


def test_tasks_that_others_may_want_too_are_no_late_children(
    app: Dura, sandbox: Sandbox, done: list[object], mail: Any
) -> None:
    @app.task(debounce=Debounce("index", 30, at_most=100))
    def index() -> None:
        done.append("index")

    def plan(task_id: str) -> None:
        cancel_from_outside(app, task_id)
        index.spawn()
        mail.options(key="digest").spawn("digest")

    @app.task
    def campaign(ctx: Context) -> None:
        ctx.step("plan", plan, ctx.task_id)

    mail.options(key="digest", delay="1h").spawn("digest")
    campaign.spawn()
    sandbox.advance(days=1)
    assert done == ["index", "digest"]


@pytest.mark.parametrize("children", [True, False])
def test_a_transaction_that_commits_after_the_cancellation_has_late_children(
    app: Dura, sandbox: Sandbox, done: list[object], mail: Any, children: bool
) -> None:
    def plan(tx: Transaction, task_id: str) -> None:
        tx.spawn(mail, "early")
        if is_server(app.engine.db_path):
            cancel_from_outside(app, task_id, children=children)
        else:  # Nobody else can write meanwhile.
            tx.cancel(task_id, children=children)
        tx.spawn(mail, "late")

    @app.task
    def campaign(ctx: Context) -> None:
        ctx.transaction("plan", plan, ctx.task_id)

    campaign.spawn()
    sandbox.drain()
    parent, *others = family(app)
    assert others == [parent if children else ("completed", None)] * 2
    assert done == ([] if children else ["early", "late"])


@pytest.mark.parametrize("how", ["between steps", "map", "no context", "no undo"])
def test_other_code_spawns_nothing_after_the_cancellation(
    app: Dura, sandbox: Sandbox, mail: Any, how: str
) -> None:
    def plan() -> None:
        cancel_from_outside(app, handle.task_id, undo=how != "no undo")
        if how == "map":
            return
        mail.spawn("late")

    @app.task
    def campaign(ctx: Context) -> None:
        if how == "no undo":
            ctx.step("plan", plan)
        elif not family(app)[0][1]:
            plan()
        ctx.map("mails", mail, ["a", "b"])

    handle = (app.task(plan) if how == "no context" else campaign).spawn()
    sandbox.drain()
    assert [state for state, _ in family(app)] == ["cancelled"]


@both_kinds
def test_what_an_undo_step_spawns_survives_a_second_cancellation(
    app: Dura, sandbox: Sandbox, done: list[object], mail: Any, kind: str
) -> None:
    def refund(task_id: str) -> None:
        mail.spawn("refund")
        cancel_from_outside(app, task_id)
        mail.spawn("apology")

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", refund, ctx.task_id)
        await ctx.sleep("rest", "1d")

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["refund", "apology"])


def test_what_the_step_of_an_on_exit_spawns_after_the_cancellation_runs(
    app: Dura, sandbox: Sandbox, done: list[object], mail: Any
) -> None:
    def clean_up(task_id: str) -> None:
        cancel_from_outside(app, task_id)
        mail.spawn("release the machine")

    @app.task
    def job(ctx: Context) -> None:
        with ctx.on_exit("clean up", clean_up, ctx.task_id):
            ctx.step("work", int)

    handle = job.spawn()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["release the machine"])
