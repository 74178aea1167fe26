"""A task spawns others for many items, and waits for all of them together."""

import asyncio
from datetime import timedelta
from typing import Any

import pytest

from app.stored import stored
from dura import ActionRefused, AsyncContext, Context, Dura, DurableEngine, GiveUp, Question, TaskFailed
from dura.store.maintenance.integrity_check import fail_damaged_runs, find_damaged_runs
from dura.testing import Sandbox
from simulations.reference_model.families import PARTS, Program
from support.stores.stores import Address, plain

pytestmark = pytest.mark.core


@pytest.mark.parametrize("count", [2, 20], ids=["few", "many"])
def test_each_wait_for_a_child_keeps_its_timeout(app, sandbox, count):
    child = app.task(name="child")(lambda: None).options(delay="1h")

    @app.task
    async def parent(ctx: AsyncContext) -> list[str]:
        handles = [await child.aspawn() for _ in range(count)]
        ends = await asyncio.gather(*(each.aresult(timeout=60) for each in handles), return_exceptions=True)
        return [type(each).__name__ for each in ends]

    handle = parent.spawn()
    sandbox.advance("2h")
    assert handle.result() == ["EventTimeout"] * count


def test_map_returns_the_results_in_the_order_of_the_items(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def total(ctx: Context) -> int:
        done.append("total")
        return sum(ctx.map("double", double, [3, 1, 2]))

    @app.task(priority=1)
    def double(ctx: Context, number: int) -> int:
        ctx.sleep("pause", 10 * number)
        done.append(number)
        return 2 * number

    handle = total.spawn()
    sandbox.advance(minutes=1)
    assert handle.result() == 12
    assert done == ["total", 1, 2, 3, "total"]


def test_results_can_be_returned_compared_and_read_at_any_place(
    app: Dura, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.values.lazy_list._PAGE", 50)

    @app.task
    def squares(ctx: Context, short: bool) -> Any:
        found = ctx.map("square", square, range(120))
        assert found == [number**2 for number in range(120)]
        assert (found[-1], found[70], list(found[10:12])) == (119**2, 4900, [100, 121])
        with pytest.raises(IndexError):
            found[120]
        return {"squares": list(found[:2]), "last": found[-1]} if short else found

    @app.task
    def square(number: int) -> int:
        return number**2

    assert squares.spawn(True).result() == {"squares": [0, 1], "last": 119**2}
    handle = squares.spawn(False)
    assert handle.result() == [number**2 for number in range(120)]


def test_no_items_need_no_tasks(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def empty(ctx: Context) -> int:
        return len(ctx.map("job", job, []))

    @app.task
    def job(number: int) -> None: ...

    assert empty.spawn().result() == 0


def test_try_map_returns_the_failures_beside_the_results(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def whole(ctx: Context) -> dict[str, Any]:
        found = ctx.try_map("part", part, ["a", "bad", "c", "bad"])
        return {
            "results": list(found.results),
            "failures": [[each.index, each.kind, each.message] for each in found.failures],
        }

    @app.task
    def part(name: str) -> str:
        if name == "bad":
            raise GiveUp(f"no {name}")
        return name.upper()

    assert whole.spawn().result() == {
        "results": ["A", "C"],
        "failures": [[1, "GiveUp", "no bad"], [3, "GiveUp", "no bad"]],
    }


def test_map_raises_the_first_failure_once_all_have_ended(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def whole(ctx: Context) -> None:
        ctx.map("part", part, [0, 1, 2])

    @app.task
    def part(number: int) -> None:
        done.append(number)
        if number < 2:
            raise GiveUp(f"no {number}")

    with pytest.raises(
        TaskFailed, match=r"2 of the 3 tasks of 'part' did not complete. The first one: .*no 0"
    ):
        whole.spawn().result()
    assert sorted(map(str, done)) == ["0", "1", "2"]


def test_a_requeued_child_does_not_change_what_its_parent_has_seen(app: Dura, sandbox: Sandbox) -> None:
    broken = [True]

    @app.task
    def whole(ctx: Context) -> list[int]:
        found = ctx.try_map("part", part, [0, 1])
        ctx.sleep("night", 3600)
        return [len(found.results), len(found.failures)]

    @app.task
    def part(number: int) -> int:
        if broken and number:
            raise GiveUp("not yet")
        return number

    handle = whole.spawn()
    sandbox.drain()
    broken.clear()
    [(failed,)] = stored(app, "SELECT task_id FROM tasks WHERE state = 'failed'")
    app.engine.requeue_task(failed)
    sandbox.advance(hours=2)
    assert handle.result() == [1, 1]


def test_a_parent_that_begins_from_scratch_spawns_all_again(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def whole(ctx: Context) -> int:
        found = sum(ctx.map("part", part, [1, 2]))
        if len(done) == 2:
            raise GiveUp("again")
        return found

    @app.task
    def part(number: int) -> int:
        done.append(number)
        return number * len(done)

    handle = whole.spawn()
    sandbox.drain()
    app.engine.requeue_task(handle.task_id, keep_checkpoints=False)
    assert handle.result() == 3 + 8
    assert done == [1, 2, 1, 2]


def test_another_number_of_items_leaves_the_task_to_a_worker_that_fits(app: Dura, sandbox: Sandbox) -> None:
    items = [1, 2]

    @app.task
    def whole(ctx: Context) -> int:
        return sum(ctx.map("part", part, items))

    @app.task
    def part(ctx: Context, number: int) -> int:
        ctx.sleep("pause", 1)
        return number

    handle = whole.spawn()
    sandbox.drain()
    items.append(3)
    sandbox.advance(seconds=10)
    assert handle.status() == "sleeping"
    [(unfit,)] = stored(app, "SELECT unfit FROM runs WHERE unfit IS NOT NULL")
    assert "spawned 2 tasks earlier, but is now called with 3 items" in unfit
    items.pop()
    sandbox.advance(minutes=1)
    assert handle.result() == 3


def test_a_key_cannot_name_many_tasks(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def whole(ctx: Context) -> None:
        ctx.map("part", part.options(key="k"), [1, 2])

    @app.task
    def part(number: int) -> None: ...

    with pytest.raises(TaskFailed, match="key identifies a single task"):
        whole.spawn().result()


def test_gather_waits_for_tasks_of_different_kinds_and_parks_once(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def whole(ctx: Context) -> str:
        done.append("whole")
        word, number = ctx.gather(text.spawn(), count.spawn())
        return word * number

    @app.task
    def text(ctx: Context) -> str:
        ctx.sleep("pause", 20)
        return "ab"

    @app.task
    def count(ctx: Context) -> int:
        ctx.sleep("pause", 10)
        return 3

    handle = whole.spawn()
    sandbox.advance(minutes=1)
    assert handle.result() == "ababab"
    assert done == ["whole", "whole"]


def test_an_async_task_maps_and_gathers_too(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    async def whole(ctx: AsyncContext) -> list[int]:
        done.append("whole")
        first = await ctx.map("part", part, [1, 2, 3])
        one, two = await ctx.gather(await ctx.scope("a").spawn(part, 4), await ctx.scope("b").spawn(part, 5))
        return [*first, one, two]

    @app.task
    def part(ctx: Context, number: int) -> int:
        ctx.sleep("pause", number)
        return number

    handle = whole.spawn()
    sandbox.advance(minutes=1)
    assert handle.result() == [1, 2, 3, 4, 5]
    assert done == ["whole"] * 3


def test_cancelling_a_task_cancels_all_that_it_has_spawned(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def whole(ctx: Context, depth: int) -> None:
        if depth:
            ctx.map("part", whole, [depth - 1] * 5)
        ctx.sleep("long", 3600)

    handle = whole.spawn(3)
    sandbox.drain()
    assert app.engine.task_counts_by_state() == {"sleeping": 156}
    handle.cancel()
    sandbox.drain()
    assert {state: n for state, n in app.engine.task_counts_by_state().items() if n} == {"cancelled": 156}


def test_children_go_on_if_the_caller_says_so_or_their_parent_fails(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def whole(ctx: Context, fails: bool) -> None:
        part.spawn()
        if fails:
            raise GiveUp("no")
        ctx.sleep("long", 7200)

    @app.task
    def part(ctx: Context) -> int:
        ctx.sleep("pause", 3600)
        return 1

    whole.spawn(True)
    handle = whole.spawn(False)
    sandbox.drain()
    app.engine.cancel_task(handle.task_id, children=False)
    sandbox.advance(hours=2)
    assert app.engine.task_counts_by_name_and_state()["part"]["completed"] == 2


def test_a_cleanup_keeps_what_a_live_task_may_still_read(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def whole(ctx: Context) -> int:
        found = ctx.map("part", part, range(250))
        ctx.sleep("long", timedelta(days=60))
        return sum(found)

    @app.task
    def part(number: int) -> int:
        return number

    handle = whole.spawn()
    part.spawn(1)
    sandbox.advance(days=50)
    assert app.engine.cleanup() == 1
    sandbox.advance(days=20)
    assert handle.result() == sum(range(250))
    sandbox.advance(days=31)
    assert app.engine.cleanup() == 251


def test_a_step_that_was_something_else_before_is_not_taken_for_tasks(app: Dura, sandbox: Sandbox) -> None:
    changed: list[bool] = []

    @app.task
    def whole(ctx: Context) -> int:
        if changed:
            return len(ctx.map("part", part, [1]))
        ctx.step("part", int, 5)
        ctx.sleep("pause", 1)
        return 0

    @app.task
    def part(number: int) -> None: ...

    handle = whole.spawn()
    sandbox.drain()
    changed.append(True)
    sandbox.advance(seconds=2)
    assert handle.status() == "sleeping"
    [(unfit,)] = stored(app, "SELECT unfit FROM runs WHERE unfit IS NOT NULL")
    assert "the stored result of step 'part' is not a group of tasks" in unfit


def requeue_failed(app: Dura, name: str) -> None:
    [(failed,)] = stored(app, f"SELECT task_id FROM tasks WHERE task_name = '{name}' AND state = 'failed'")
    app.engine.requeue_task(failed)


def test_a_child_that_was_undone_and_requeued_keeps_the_place_of_its_item(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def whole(ctx: Context) -> list[int]:
        return list(ctx.map("part", part, [1, 2, 3]))

    @app.task
    def part(ctx: Context, number: int) -> int:
        ctx.on_failure("undo", done.append, number)
        if number == 2 and not done:
            raise GiveUp("not yet")
        return number

    handle = whole.spawn()
    sandbox.drain()
    requeue_failed(app, "part")
    with pytest.raises(ActionRefused, match="has replaced it"):
        requeue_failed(app, "part")
    requeue_failed(app, "whole")
    assert handle.result() == [1, 2, 3]


@pytest.mark.parametrize("gathers", [False, True])
def test_a_failed_parent_can_be_requeued_after_a_cleanup(
    gathers: bool, app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def whole(ctx: Context) -> list[int]:
        if gathers:
            return list(ctx.gather(*(ctx.scope(str(days)).spawn(part, days) for days in (1, 2, 40))))
        return list(ctx.map("part", part, [1, 2, 40]))

    @app.task
    def part(ctx: Context, days: int) -> int:
        ctx.sleep("long", timedelta(days=days))
        done.append(days)
        if done == [1, 2]:
            raise GiveUp("not yet")
        return days

    handle = whole.spawn()
    sandbox.advance(days=41)
    assert app.engine.cleanup() == 0
    requeue_failed(app, "part")
    requeue_failed(app, "whole")
    assert (handle.result(), done) == ([1, 2, 40], [1, 2, 40, 2])


def test_a_question_that_the_code_no_longer_asks_does_not_hold_up_the_others(
    app: Dura, sandbox: Sandbox
) -> None:
    names = ["old"]

    @app.task
    def contract(ctx: Context) -> list[object]:
        return ctx.ask_all(*(Question(name, "Agreed?") for name in names), timeout=60)

    handle = contract.spawn()
    sandbox.drain()
    names[:] = ["legal", "finance"]
    sandbox.advance(seconds=61)
    for name in names:
        app.answer(handle, True, question=name)
    assert handle.result() == [True, True]


def test_cancelling_at_once_also_ends_children_that_were_to_undo_their_steps(
    app: Dura, sandbox: Sandbox
) -> None:
    @app.task
    def whole(ctx: Context, depth: int) -> None:
        ctx.map("part", whole, [0] * depth)
        ctx.sleep("long", 3600)

    handle = whole.spawn(2)
    sandbox.drain()
    handle.cancel()
    app.engine.cancel_task(handle.task_id, undo=False)
    assert stored(app, "SELECT state FROM tasks") == [("cancelled",)] * 3


def test_each_life_of_a_task_that_restarts_has_children_of_its_own(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def whole(ctx: Context, turn: int) -> None:
        done.append(list(ctx.map("part", part, [turn])))
        if turn < 3:
            ctx.restart(turn + 1)

    @app.task
    def part(number: int) -> int:
        return number

    whole.spawn(0).result()
    assert done == [[0], [1], [2], [3]]


def test_a_branch_that_gathers_does_not_wait_for_what_another_one_gathers(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    async def whole(ctx: AsyncContext) -> None:
        await asyncio.gather(branch(ctx.scope("quick"), 1), branch(ctx.scope("slow"), 3600))

    async def branch(ctx: AsyncContext, seconds: int) -> None:
        await ctx.gather(await ctx.spawn(part, seconds))
        await ctx.step("tell", done.append, seconds)

    @app.task
    def part(ctx: Context, seconds: int) -> None:
        ctx.sleep("pause", seconds)

    whole.spawn()
    sandbox.advance(minutes=1)
    assert done == [1]


def test_a_child_whose_row_is_damaged_does_not_hold_up_its_parent(
    engine: DurableEngine, path: Address
) -> None:
    program = Program(engine)
    handle = program.parent.spawn(False)
    program.work("parents")
    program.work("parts", PARTS - 1)
    with plain(path) as connection:
        connection.execute("UPDATE runs SET available_at = 'soon' WHERE state = 'pending'")
    assert engine.database.write(lambda tx: fail_damaged_runs(tx, find_damaged_runs(tx.connection)))
    program.work("parents")
    assert handle.status() == "failed"
    with plain(path) as connection:
        connection.execute("UPDATE runs SET available_at = failed_at WHERE available_at = 'soon'")
