"""Limits per key and per queue, and what the commands say about them."""

import json
from dataclasses import dataclass
from typing import Any

import pytest

from dura import ActionRefused, Context, Dura, GiveUp, InvalidValue, Limit, TaskFailed
from dura.app.task import Task
from dura.cli import main
from dura.testing import Sandbox
from support.stores.claims import claim
from support.stores.stores import rows

pytestmark = [pytest.mark.core, pytest.mark.server]

AnyTask = Task[..., ..., Any]


@dataclass
class Order:
    shop: str


@pytest.fixture
def ship(app: Dura, done: list[object]) -> AnyTask:
    @app.task(limit=Limit("order:{order_id}", 1))
    def ship(ctx: Context, order_id: str, what: str = "") -> None:
        ctx.step("begin", done.append, what)
        ctx.on_failure("undo", done.append, f"undo {what}")
        ctx.sleep("courier", 60)

    return ship


def test_a_sleeping_task_keeps_its_place_and_other_keys_go_on(
    sandbox: Sandbox, ship: AnyTask, done: list[object]
) -> None:
    for order_id, what in (("o1", "first"), ("o1", "second"), ("o1", "third"), ("o2", "other")):
        ship.spawn(order_id, what)
    assert sandbox.drain() == 2
    assert done == ["first", "other"]
    sandbox.advance(seconds=60)
    assert done[2:] == ["second"]
    sandbox.advance(seconds=60)
    assert done[3:] == ["third"]


def test_tasks_of_different_functions_share_a_key_which_may_name_attributes_and_defaults(
    sandbox: Sandbox, app: Dura, ship: AnyTask
) -> None:
    @app.task(limit=Limit("{kind}:{order.shop}"))
    async def refund(order: Order, kind: str = "order") -> None: ...

    ship.spawn("o1")
    refunded = refund.spawn(Order("o1"))
    sandbox.advance(seconds=59)
    assert refunded.status() == "sleeping"
    sandbox.advance(seconds=1)
    assert refunded.status() == "completed"


def test_a_cancelled_task_undoes_its_steps_before_the_next_one_begins(
    sandbox: Sandbox, ship: AnyTask, done: list[object]
) -> None:
    first, second, _ = (ship.spawn("o1", what) for what in ("first", "second", "third"))
    sandbox.drain()
    second.cancel()
    first.cancel()
    sandbox.drain()
    assert done == ["first", "undo first", "third"]


def test_a_task_that_replaces_an_undone_one_has_its_limit(
    sandbox: Sandbox, app: Dura, ship: AnyTask, done: list[object]
) -> None:
    first = ship.spawn("o1", "first")
    ship.spawn("o1", "second")
    sandbox.drain()
    first.cancel()
    sandbox.drain()
    app.engine.requeue_task(first.task_id, allow="*")
    assert sandbox.drain() == 0
    sandbox.advance(seconds=60)
    assert done == ["first", "undo first", "second", "first"]


def test_a_task_fails_at_its_deadline_while_it_waits_for_a_place(
    sandbox: Sandbox, ship: AnyTask, done: list[object]
) -> None:
    ship.spawn("o1", "first")
    late = ship.options(deadline=10).spawn("o1", "late")
    ship.spawn("o1", "third")
    sandbox.advance(seconds=10)
    with pytest.raises(TaskFailed, match="DeadlineExceeded"):
        late.result()
    assert done == ["first"]
    sandbox.advance(seconds=50)
    assert done == ["first", "third"]


def test_the_children_of_a_map_take_turns_also_if_some_fail(
    sandbox: Sandbox, app: Dura, done: list[object]
) -> None:
    @app.task(limit=Limit("api", 3))
    def page(ctx: Context, number: int) -> int:
        ctx.step("begin", done.append, number)
        ctx.sleep("answer", 1)
        if number == 1:
            raise GiveUp("gone")
        return number

    @app.task
    def pages(ctx: Context) -> int:
        return sum(ctx.try_map("all", page, range(7)).results)

    total = pages.spawn()
    sandbox.drain()
    assert done == [0, 1, 2]
    sandbox.advance(seconds=1)
    assert len(done) == 6
    sandbox.advance(seconds=2)
    assert total.result() == 20


def test_a_task_that_restarts_with_other_arguments_moves_to_their_key(
    sandbox: Sandbox, app: Dura, ship: AnyTask, done: list[object]
) -> None:
    @app.task(limit=Limit("order:{order_id}"))
    def follow(ctx: Context, order_id: str, rest: list[str]) -> None:
        ctx.step("note", done.append, f"follow {order_id}")
        if rest:
            ctx.restart(rest[0], rest[1:])

    ship.spawn("o2", "ship o2")
    follow.spawn("o1", ["o1", "o2"])
    ship.spawn("o1", "ship o1")
    sandbox.drain()
    assert done == ["ship o2", "follow o1", "follow o1", "ship o1"]
    sandbox.advance(seconds=60)
    assert done[4:] == ["follow o2"]


def test_an_operator_cannot_wake_a_task_past_its_limit(app: Dura, ship: AnyTask) -> None:
    ship.spawn("o1")
    with pytest.raises(ActionRefused, match="shares its limit"):
        app.engine.wake_task(ship.spawn("o1").task_id)


@pytest.mark.parametrize(
    ("key", "count", "message"),
    [
        ("order:{id}", 1, "names {id}, which is not a parameter of pay. Its parameters: number"),
        ("order:{}", 1, "not a parameter"),
        ("order:{ctx}", 1, "not a parameter"),
        ("order:{number", 1, "not a format string"),
        ("order:{number}", 0, "count"),
        ("order:{number}", 2, "ship has .*count=1.* but pay has .*count=2"),
    ],
)
def test_a_wrong_limit_is_refused_when_the_task_is_defined(
    app: Dura, ship: AnyTask, key: str, count: int, message: str
) -> None:
    def pay(ctx: Context, number: str) -> None: ...

    with pytest.raises(InvalidValue, match=message):
        app.task(limit=Limit(key, count))(pay)


def test_workers_store_the_limit_of_a_queue_and_imports_do_not(app: Dura, ship: AnyTask) -> None:
    app.queue("mail", concurrency=3)
    assert rows(app.engine.db_path, "SELECT queue FROM dura_queues") == []
    with app.workers(1):
        assert rows(app.engine.db_path, "SELECT queue, concurrency FROM dura_queues") == [("mail", 3)]
    with pytest.raises(InvalidValue, match="two limits"):
        app.queue("mail", concurrency=4)


def test_the_commands_say_what_a_limited_task_waits_for(
    app: Dura, ship: AnyTask, capsys: pytest.CaptureFixture[str]
) -> None:
    def said(command: str, *arguments: str) -> str:
        main([command, app.engine.db_path, *arguments])
        return " ".join(capsys.readouterr().out.split())

    app.engine.limit_queue("default", 1)
    first, _, third, other = (ship.spawn(order_id).task_id for order_id in ("o1", "o1", "o1", "o2"))
    claim(app.engine)
    assert "a free slot in limit 'order:o1'" in said("sleeping")
    assert said("tasks").count("its limit") == 2
    assert said("tasks").count("queue's limit") == 1
    assert f"limit slots used by {first[-8:]} 1 ahead of it" in said("task", third)
    assert "its queue is at its concurrency limit of 1" in said("task", other)
    assert "default uses 1 of 1 slots" in said("status")
    assert json.loads(said("status", "--json"))["queue_limits"] == [
        {"queue": "default", "concurrency": 1, "running": 1}
    ]
    assert json.loads(said("task", third, "--json"))["limit"] == {
        "key": "order:o1", "count": 1, "holders": [first], "ahead": 1, "ahead_capped": False,
    }  # fmt: skip
