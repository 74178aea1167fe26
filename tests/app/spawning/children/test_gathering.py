"""A parent that only collects the results of its children is not replayed for each, and still sees what plain asyncio would."""

import asyncio
import selectors
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from datetime import timedelta
from typing import Any
from unittest.mock import Mock

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, Limit, TaskFailed, TaskNotFound
from dura.store.waits import waits
from dura.testing import Sandbox
from support.stores.stores import Address

pytestmark = pytest.mark.borrowed

MINUTES = (3, 6, 1, 5, 2, 4)
"""When the children end. Each returns that number."""

Results = list[Coroutine[Any, Any, int]]
Note = Callable[[object], Awaitable[None]]
Sleep = Callable[[float], Awaitable[None]]
Program = Callable[[Results, Note, Sleep], Awaitable[None]]


def ended(tasks: list[asyncio.Task[int]]) -> list[bool]:
    return [each.done() for each in tasks]


def in_background(work: Awaitable[Any]) -> asyncio.Future[Any]:
    """Parking cancels it, which asyncio would log."""
    future = asyncio.ensure_future(work)
    future.add_done_callback(lambda done: done.cancelled() or done.exception())
    return future


async def gather(results: Results, note: Note, _: Sleep) -> None:
    try:
        await note(await asyncio.gather(*results))
    except TaskFailed:
        await note("failed")


async def gather_exceptions(results: Results, note: Note, _: Sleep) -> None:
    found = await asyncio.gather(*results, return_exceptions=True)
    await note([each if isinstance(each, int) else "failed" for each in found])


async def task_group(results: Results, note: Note, _: Sleep) -> None:
    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(each) for each in results]
    await note([each.cancelled() for each in tasks])


def wait(return_when: str) -> Program:
    async def program(results: Results, note: Note, _: Sleep) -> None:
        tasks = [asyncio.create_task(each) for each in results]
        await asyncio.wait(tasks, return_when=return_when)
        await note(ended(tasks))
        await asyncio.gather(*tasks, return_exceptions=True)
        await note("all")

    return program


async def as_completed(results: Results, note: Note, _: Sleep) -> None:
    for each in asyncio.as_completed(results):
        await note(await each)


async def branches(results: Results, note: Note, _: Sleep) -> None:
    async def branch(result: Awaitable[int]) -> None:
        await note(await result)

    await asyncio.gather(*map(branch, results[:2]), *results[2:])
    await note("all")


async def awaited_elsewhere(results: Results, note: Note, _: Sleep) -> None:
    tasks = [asyncio.create_task(each) for each in results]
    everything = in_background(asyncio.gather(*tasks))
    await note(await tasks[0])
    await note(await everything)


async def awaited_later(results: Results, note: Note, sleep: Sleep) -> None:
    tasks = [asyncio.create_task(each) for each in results]
    everything = in_background(asyncio.gather(*tasks))
    await sleep(150)
    await note(ended(tasks))
    await note(await tasks[5])
    await note(await everything)


async def raced_later(results: Results, note: Note, sleep: Sleep) -> None:
    tasks = [asyncio.create_task(each) for each in results]
    everything = in_background(asyncio.gather(*tasks))
    await sleep(150)
    await asyncio.wait([each for each in tasks if not each.done()], return_when=asyncio.FIRST_COMPLETED)
    await note(ended(tasks))
    await note(await everything)


async def two_gathers(results: Results, note: Note, _: Sleep) -> None:
    async def branch(some: Results) -> None:
        await note(await asyncio.gather(*some))

    await asyncio.gather(branch(results[:2]), branch(results[2:]))


def timeout(seconds: float) -> Program:
    async def program(results: Results, note: Note, _: Sleep) -> None:
        tasks = [asyncio.create_task(each) for each in results]
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await asyncio.gather(*tasks)
        await note([each.cancelled() for each in tasks])

    return program


class SkippingSelector(selectors.DefaultSelector):
    """Moves a clock instead of waiting."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "the program waits for ever"
        self.now += timeout
        return []


def in_plain_asyncio(program: Program, failing: tuple[int, ...]) -> list[object]:
    """What the program notes, and in which minute."""
    clock, seen = SkippingSelector(), []

    class Loop(asyncio.SelectorEventLoop):
        def time(self) -> float:
            return clock.now

    async def child(minutes: int) -> int:
        await asyncio.sleep(60 * minutes)
        if minutes in failing:
            raise TaskFailed("no", task_id="child", kind="GiveUp", message="no")
        return minutes

    async def note(value: object) -> None:
        seen.append((round(clock.now) // 60, value))

    with asyncio.Runner(loop_factory=lambda: Loop(clock)) as runner:
        runner.run(program([child(each) for each in MINUTES], note, asyncio.sleep))
    return seen


@pytest.mark.parametrize(
    ("program", "failing", "starts"),
    [
        (gather, (), 2),
        (gather, (3, 5), 2),
        (gather_exceptions, (1, 3, 5), 2),
        (task_group, (), 2),
        (task_group, (3,), 2),
        (wait(asyncio.ALL_COMPLETED), (1, 3), 2),
        (wait(asyncio.FIRST_EXCEPTION), (3, 4), 3),
        (wait(asyncio.FIRST_COMPLETED), (), 3),
        (as_completed, (), 7),
        (branches, (), 4),
        (awaited_elsewhere, (), 3),
        (awaited_later, (), 4),
        (raced_later, (), 4),
        (two_gathers, (), 4),
        (timeout(210), (), 2),
        (timeout(1000), (), 2),
    ],
)
def test_the_parent_goes_on_when_plain_asyncio_does_and_is_not_started_in_between(
    app: Dura, sandbox: Sandbox, done: list[object], program: Program, failing: tuple[int, ...], starts: int
) -> None:
    """The counts also fail if a version of Python changes what `mark_gathered` reads."""
    started, seconds = [], 0

    @app.task
    def child(minutes: int) -> int:
        if minutes in failing:
            raise GiveUp("no")
        return minutes

    @app.task
    async def parent(ctx: AsyncContext) -> None:
        started.append(seconds)
        noted = []

        async def note(value: object) -> None:
            noted.append(value)
            await ctx.step(f"note {len(noted)}", lambda: done.append((seconds // 60, value)))

        handles = [await child.options(delay=timedelta(minutes=each)).aspawn(each) for each in MINUTES]
        await program([each.aresult() for each in handles], note, lambda time: ctx.sleep("pause", time))

    handle = parent.spawn()
    sandbox.drain()
    while seconds < 360:
        seconds += 30
        sandbox.advance(30)
        if seconds == 120:
            assert app.engine.check() == ()
    assert handle.status() == "completed"
    assert done == in_plain_asyncio(program, failing)
    assert len(started) == starts, started


@pytest.fixture
def child(app: Dura) -> Any:
    """Spawns a task that ends after so many minutes."""

    @app.task
    def child(minutes: int) -> int:
        return minutes

    return lambda minutes: child.options(delay=timedelta(minutes=minutes)).aspawn(minutes)


def test_a_cancelled_child_raises_at_once(app: Dura, sandbox: Sandbox, child: Any) -> None:
    handles = []

    @app.task
    async def parent(ctx: AsyncContext) -> None:
        handles[:] = [await child(each) for each in (1, 2, 3)]
        with suppress(TaskFailed):
            await asyncio.gather(*(each.aresult() for each in handles))

    handle = parent.spawn()
    sandbox.advance(minutes=1)
    assert handle.status() == "sleeping"
    handles[2].cancel()
    sandbox.drain()
    assert handle.status() == "completed"


@pytest.mark.parametrize("gathers", ["asyncio", "ctx"])
def test_a_child_that_another_branch_asks_for_too_wakes_the_parent(
    app: Dura, sandbox: Sandbox, child: Any, done: list[object], gathers: str
) -> None:
    @app.task
    async def parent(ctx: AsyncContext) -> None:
        handles = [await child(each) for each in (1, 2, 3)]
        everything = in_background(
            ctx.gather(*handles) if gathers == "ctx" else asyncio.gather(*(h.aresult() for h in handles))
        )
        await ctx.step("between", int)
        await ctx.step("first", done.append, await handles[0].aresult())
        await everything

    parent.spawn()
    sandbox.advance(minutes=1)
    assert done == [1]


def test_a_branch_that_spins_until_a_gathered_child_has_ended_goes_on(
    app: Dura, sandbox: Sandbox, child: Any, done: list[object]
) -> None:
    @app.task
    async def parent(ctx: AsyncContext) -> None:
        handles = [await child(each) for each in (1, 2)]
        async with asyncio.TaskGroup() as group:
            first, _ = [group.create_task(each.aresult()) for each in handles]
            while not first.done():
                await asyncio.sleep(0)
            await ctx.step("first", done.append, first.result())

    parent.spawn()
    sandbox.advance(minutes=1)
    assert done == [1]


def test_a_timeout_comes_before_a_later_child_although_no_worker_was_there(
    app: Dura, sandbox: Sandbox, child: Any
) -> None:
    @app.task(queue="parents")
    async def parent(ctx: AsyncContext) -> list[bool]:
        tasks = [asyncio.create_task((await child(each)).aresult()) for each in (1, 3, 9)]
        await asyncio.wait(tasks, timeout=120)
        return ended(tasks)

    handle = parent.spawn()
    sandbox.drain()
    app.engine.pause_queue("parents")
    sandbox.advance(minutes=4)
    app.engine.resume_queue("parents")
    assert handle.result() == [True, False, False]


def test_a_wait_that_a_deploy_has_left_behind_does_not_hold_up_the_others(
    app: Dura, sandbox: Sandbox, child: Any
) -> None:
    count = 3

    @app.task
    async def parent(ctx: AsyncContext) -> None:
        handles = [await child(each) for each in (1, 2, 600)]
        await asyncio.gather(ctx.wait_for_event("go"), *(each.aresult() for each in handles[:count]))

    handle = parent.spawn()
    sandbox.drain()
    count = 2
    app.emit("go")
    sandbox.advance(minutes=2)
    assert handle.status() == "completed"


def test_a_parent_that_has_the_place_of_a_gathered_child_gives_up(
    app: Dura, sandbox: Sandbox, child: Any
) -> None:
    @app.task(limit=Limit("one", 1))
    def blocked() -> None:
        pass

    @app.task(limit=Limit("one", 1))
    async def parent(ctx: AsyncContext) -> None:
        handles = [await child(1), await child(2), await blocked.aspawn()]
        await asyncio.gather(*(each.aresult() for each in handles))

    handle = parent.spawn()
    sandbox.advance(minutes=2)
    with pytest.raises(TaskFailed, match="would wait forever"):
        handle.result()


def test_children_that_end_at_the_same_time_wake_their_parents(path: Address) -> None:
    app = Dura(path)

    @app.task
    async def child(ctx: AsyncContext, number: int) -> int:
        await ctx.sleep("pause", 0.2)
        return number

    @app.task
    async def parent(ctx: AsyncContext) -> list[int]:
        handles = [await child.aspawn(number) for number in range(8)]
        return await asyncio.gather(*(each.aresult() for each in handles))

    with app.workers(3):
        handles = [parent.spawn() for _ in range(4)]
        assert [each.result(timeout=60) for each in handles] == [list(range(8))] * 4
    assert app.engine.check() == ()


@pytest.mark.parametrize("few", [0, 100])
@pytest.mark.parametrize(
    ("last", "expected"), [("ends", "[0, 1, 2, 3]"), ("fails", "TaskFailed"), ("is gone", "TaskNotFound")]
)
def test_waits_that_are_examined_in_bulk_end_as_single_ones_do(
    app, sandbox, monkeypatch, few, last, expected
):
    monkeypatch.setattr("dura.store.waits.waits._FEW_WAITS", few)

    @app.task
    def child(number: int) -> int:
        if (number, last) == (3, "fails"):
            raise GiveUp("no")
        return number

    @app.task
    def parent(ctx: Context) -> str:
        handles = [child.options(delay=120 * (number == 1)).spawn(number) for number in range(4)]
        ctx.sleep("until most have ended", 60)
        try:
            return str(
                list(ctx.gather(*handles[:3], child.handle("gone") if last == "is gone" else handles[3]))
            )
        except (TaskFailed, TaskNotFound) as error:
            return type(error).__name__

    handle = parent.spawn()
    sandbox.advance(61)
    assert handle.status() == "sleeping"
    sandbox.advance(61)
    assert handle.result() == expected


@pytest.mark.parametrize(
    ("last", "expected"), [("ends", "completed"), ("has failed", "failed"), ("is blocked", "failed")]
)
def test_a_parent_of_many_is_parked_by_the_check_that_finds_some_results(
    app, sandbox, child, monkeypatch, last, expected
):
    checks = Mock(wraps=waits.resolve_waits_or_park)

    @app.task(limit=Limit("one", 1) if last == "is blocked" else None)
    def other() -> int:
        if last == "has failed":
            raise GiveUp("no")
        return 0

    @app.task(limit=Limit("one", 1), attempts=1)
    async def parent(ctx: AsyncContext) -> int:
        handles = [await child(1) for _ in range(20)]
        handles += [await other.aspawn(), *([] if last == "is blocked" else [await child(5), await child(6)])]
        await ctx.sleep("until most have ended", 120)
        return sum(await asyncio.gather(*(each.aresult() for each in handles)))

    handle = parent.spawn()
    sandbox.advance(119)
    monkeypatch.setattr(waits, "resolve_waits_or_park", checks)
    sandbox.advance(2)
    if last == "ends":
        assert checks.call_count == 2  # The first one ends the sleep.
        sandbox.advance(minutes=5)
        assert handle.result() == 31
    assert handle.status() == expected


@pytest.mark.parametrize("count", [2, 20])
@pytest.mark.parametrize("return_when", [asyncio.FIRST_EXCEPTION, asyncio.ALL_COMPLETED])
def test_a_deadlock_with_one_child_leaves_the_results_of_the_others(app, sandbox, child, count, return_when):
    @app.task(limit=Limit("one", 1))
    def blocked() -> int:
        return 0

    @app.task(limit=Limit("one", 1), attempts=1)
    async def parent(ctx: AsyncContext) -> list[int | str]:
        handles = [*[await child(1) for _ in range(count)], await blocked.aspawn()]
        await ctx.sleep("until the others have ended", 120)
        waits = [asyncio.ensure_future(each.aresult()) for each in handles]
        await asyncio.wait(waits, return_when=return_when)
        return [type(each.exception()).__name__ if each.exception() else each.result() for each in waits]

    handle = parent.spawn()
    sandbox.advance(121)
    assert handle.result() == [1] * count + ["GiveUp"]
