"""Limits per key together with damaged values, families, schedules and transactions."""

from contextlib import suppress
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, Limit, TaskFailed
from dura.app.task import Task
from dura.testing import Sandbox
from support.stores.stores import plain

AnyTask = Task[..., ..., Any]


@pytest.fixture
def ship(app: Dura, done: list[object]) -> AnyTask:
    @app.task(limit=Limit("order:{order_id}"))
    def ship(ctx: Context, order_id: str, what: str = "") -> None:
        ctx.step("begin", done.append, what)
        ctx.sleep("courier", 60)

    return ship


def set_due_time(app: Dura, task_id: str, value: object) -> None:
    with plain(app.engine.db_path) as connection:
        connection.execute("PRAGMA ignore_check_constraints = ON")
        connection.execute("UPDATE runs SET available_at = ? WHERE task_id = ?", (value, task_id))


@pytest.mark.parametrize("damaged", [1, 2])
def test_a_damaged_task_passes_on_its_place_and_needs_a_new_one_when_it_is_requeued(
    sandbox: Sandbox, app: Dura, ship: AnyTask, done: list[object], damaged: int
) -> None:
    lost = [ship.spawn("o1", "lost") for _ in range(damaged)]
    ship.spawn("o1", "next")
    sandbox.drain()
    for each in lost:
        set_due_time(app, each.task_id, "soon")
    sandbox.advance(seconds=1)
    for each in lost:
        set_due_time(app, each.task_id, app.engine.database.now())
        assert each.status() == "failed"
    assert done == ["lost", "next"]
    app.engine.requeue_task(lost[0].task_id)
    assert sandbox.drain() == 0


@pytest.mark.parametrize("how", ["result", "gather", "map"])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_task_fails_instead_of_waiting_for_one_that_needs_its_place(
    sandbox: Sandbox, app: Dura, ship: AnyTask, how: str, is_async: bool
) -> None:
    @app.task(limit=Limit("order:o1"))
    def order(ctx: Context) -> None:
        if how == "map":
            ctx.map("all", ship, ["o2", "o1"])
        elif how == "gather":
            ctx.gather(ship.options(key="other").spawn("o2"), ship.spawn("o1"))
        else:
            ship.spawn("o1").result()

    @app.task(limit=Limit("order:o1"))
    async def async_order(ctx: AsyncContext) -> None:
        if how == "map":
            await ctx.map("all", ship, ["o2", "o1"])
        elif how == "gather":
            await ctx.gather(await ship.options(key="other").aspawn("o2"), await ship.aspawn("o1"))
        else:
            await (await ship.aspawn("o1")).aresult()

    parent = async_order.spawn() if is_async else order.spawn()
    sandbox.drain()
    assert parent.status() == "failed"
    with pytest.raises(TaskFailed, match="only slot of the limit key 'order:o1'"):
        parent.result()


def test_a_task_may_wait_for_other_keys_and_with_a_timeout_for_its_own(
    sandbox: Sandbox, app: Dura, ship: AnyTask, done: list[object]
) -> None:
    @app.task(limit=Limit("order:o1"))
    def order(ctx: Context) -> None:
        with suppress(EventTimeout):
            ship.spawn("o1", "afterwards").result(timeout=1)
        ctx.map("others", ship, ["o2"])

    parent = order.spawn()
    sandbox.advance(seconds=61)
    assert parent.status() == "completed"
    assert done == ["", "afterwards"]


def test_a_spawn_that_is_rolled_back_takes_no_place(
    sandbox: Sandbox, app: Dura, ship: AnyTask, done: list[object]
) -> None:
    with suppress(KeyError), app.transaction() as tx:
        tx.spawn(ship, "o1", "never")
        raise KeyError
    with app.transaction() as tx:
        tx.spawn(ship, "o1", "first")
        tx.spawn(ship, "o1", "second")
    sandbox.drain()
    assert done == ["first"]


def test_the_tasks_of_a_schedule_take_turns(
    sandbox: Sandbox, app: Dura, ship: AnyTask, done: list[object]
) -> None:
    app.schedule("often", 10, ship, "o1")
    sandbox.add(app)
    sandbox.advance(seconds=100)
    assert len(done) == 2


def test_no_child_begins_in_the_place_of_one_that_is_cancelled_with_it(
    sandbox: Sandbox, app: Dura, ship: AnyTask, done: list[object]
) -> None:
    @app.task
    def order(ctx: Context) -> None:
        ctx.map("all", ship, ["o1"] * 250)

    parent = order.spawn()
    sandbox.drain()
    ship.spawn("o1", "other")
    parent.cancel()
    sandbox.drain()
    assert done == ["", "other"]
