"""What the store knows of steps while they execute: which, since when, and where they hang."""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, DurableEngine, RetryAfter, Step
from dura.monitor.format.cells import plain
from dura.monitor.format.table import CellContext, Table
from dura.monitor.lists.tasks.leases_and_sleepers import LEASES, SLEEPING
from dura.records import StepInProgress, Want
from dura.store.claim_state.held_claim import Claim, claim_of
from dura.testing import Sandbox
from dura.workers.background import progress_and_log_buffer, slow_task_report
from dura.workers.background.read_stack import stack_of
from dura.workers.pool_state import PoolState
from dura.workers.run_handler import run_handler
from support.processes.waiting import wait_until
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.pools import hurry, seen
from support.stores.stores import Address, refusing, rows

pytestmark = pytest.mark.borrowed


class Gate:
    """Where steps hang until the test opens it."""

    def __init__(self) -> None:
        self.arrived: list[None] = []
        self.opened = threading.Event()

    def wait(self) -> None:
        password = "hunter" + str(2)
        self.arrived.append(None)
        self.opened.wait(60 + len(password))

    async def wait_async(self) -> None:
        self.arrived.append(None)
        await asyncio.to_thread(self.opened.wait, 60)


@pytest.fixture
def gate() -> Gate:
    return Gate()


@pytest.fixture
def live(engine: DurableEngine, path: Address, monkeypatch: pytest.MonkeyPatch) -> Dura:
    hurry(monkeypatch)
    app = Dura(path)
    app.use(engine)
    return app


@contextmanager
def hanging(app: Dura, gate: Gate, count: int = 1) -> Iterator[None]:
    with app.workers(1):
        try:
            wait_until(lambda: len(gate.arrived) >= count)
            yield
        finally:
            gate.opened.set()


def shown(app: Dura, ready: Callable[[tuple[StepInProgress, ...]], object]) -> tuple[StepInProgress, ...]:
    """The steps in progress of the only running task, once they are as expected."""
    found: list[StepInProgress] = []

    def look() -> object:
        found[:] = [step for lease in seen(app.engine, Want(leases=1)).leases for step in lease.in_progress]
        return ready(tuple(found))

    wait_until(look)
    return tuple(found)


def own_calls(step: StepInProgress) -> list[str]:
    return [frame.function for frame in step.stack if frame.own]


def lines(engine: DurableEngine, table: Table[Any]) -> str:
    snapshot = seen(engine, table.want(5, ()))
    context = CellContext(snapshot)
    return " ".join(plain(cell) for row in table.records(snapshot) for cell in table.cells(row, context))


def test_a_slow_step_is_shown_then_its_stack_and_then_no_more(
    live: Dura, gate: Gate, clock: ManualClock, path: Address
) -> None:
    after = Gate()

    def charge(attempt: int) -> None:
        if attempt == 1:
            raise OSError("no route")
        gate.wait()

    @live.task
    def order(ctx: Context) -> None:
        ctx.step(Step("charge", attempts=12), charge, ctx.attempt)
        after.wait()

    task_id = order.spawn().task_id
    with live.workers(1):
        try:
            wait_until(
                lambda: (
                    "attempt 2/12; OSError in attempt 1: no route; step charge"
                    in lines(live.engine, SLEEPING)
                )
            )
            live.engine.wake_task(task_id)
            wait_until(lambda: gate.arrived)
            began = clock()
            clock.advance(2)
            assert shown(live, len) == (
                StepInProgress(step_name="charge", since=began, attempt=2, attempts=12),
            )
            clock.advance(10)
            [step] = shown(live, lambda steps: steps[0].stack)
            assert own_calls(step) == ["order", "charge", "wait"]
            assert (step.stack[1].code, Path(step.stack[-1].path).name) == ("gate.wait()", "threading.py")
            assert "hunter2" not in rows(path, "SELECT activity FROM runs WHERE state = 'running'")[0][0]
            assert "charge 12s, attempt 2 of 12" in lines(live.engine, LEASES)
            detail = seen(live.engine, Want(task_id=task_id)).task
            assert detail is not None
            assert detail.in_progress == (step,)
            gate.opened.set()
            wait_until(lambda: after.arrived)
            shown(live, lambda steps: not steps)
            clock.advance(5)
            [between] = shown(live, len)
            assert (between.step_name, own_calls(between)) == ("", ["order", "wait"])
        finally:
            gate.opened.set()
            after.opened.set()


@pytest.mark.parametrize("kind", ["threads", "async", "undo", "async function"])
def test_steps_of_every_kind_are_shown_with_their_stacks(
    live: Dura, gate: Gate, clock: ManualClock, kind: str
) -> None:
    def threads(ctx: Context) -> None:
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda name: ctx.step(name, gate.wait), "ab"))

    async def branches(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.step("a", gate.wait_async), ctx.step("b", gate.wait))

    def undo(ctx: Context) -> None:
        ctx.on_failure("refund", gate.wait)
        raise OSError

    async def bare() -> None:
        await gate.wait_async()

    function, expected = {
        "threads": (threads, {"a": "wait", "b": "wait"}),
        "async": (branches, {"a": "wait_async", "b": "wait"}),
        "undo": (undo, {"refund": "wait"}),
        "async function": (bare, {"": "wait_async"}),
    }[kind]
    live.task(attempts=1, ask_before_undo=False)(function).spawn()  # type: ignore[call-overload]
    with hanging(live, gate, len(expected)):
        clock.advance(5)
        steps = shown(live, lambda steps: sum(bool(step.stack) for step in steps) == len(expected))
    assert {step.step_name: own_calls(step)[-1] for step in steps} == expected


def test_a_transaction_is_shown_where_it_does_not_lock_the_whole_store(
    live: Dura, gate: Gate, clock: ManualClock, path: Address
) -> None:
    @live.task
    def book(ctx: Context) -> None:
        ctx.transaction("book", lambda _: gate.wait())

    handle = book.spawn()
    with hanging(live, gate):
        clock.advance(5)
        if not isinstance(path, Path):
            assert own_calls(shown(live, len)[0])[-1] == "wait"
    detail = seen(live.engine, Want(task_id=handle.task_id)).task
    assert detail is not None
    assert ([step.seconds for step in detail.checkpoints], detail.in_progress) == ([5], ())


def test_an_operator_gets_a_fresh_stack_of_a_young_step(
    live: Dura, clock: ManualClock, path: Address
) -> None:
    barrier = threading.Barrier(2, timeout=60)

    @live.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("wait", barrier.wait)

    job.spawn()
    with live.workers(1):
        wait_until(lambda: barrier.n_waiting)
        try:
            for _ in range(2):
                clock.advance(0.25)
                rows(path, "UPDATE runs SET stack_wanted_at = ?", live.engine.database.now())
                [step] = shown(live, lambda steps: steps and steps[0].stack_at == clock())
                assert own_calls(step) == ["job"]
        finally:
            barrier.wait()


def test_a_blocked_loop_names_its_task_until_it_runs_again(
    live: Dura, gate: Gate, clock: ManualClock
) -> None:
    async def branch() -> None:
        gate.wait()

    @live.task
    async def job() -> None:
        await asyncio.gather(branch())

    def blocked() -> Any:
        return seen(live.engine, Want(pools=True)).pools[0].blocked

    with hanging(live, gate, count=0):
        # An earlier task could block a borrowed loop before `aworkers` has returned on it.
        task_id, began = job.spawn().task_id, clock()
        wait_until(lambda: gate.arrived)
        clock.advance(20)
        wait_until(blocked)
        assert (blocked().task_id, blocked().since, own_calls(blocked())) == (
            task_id,
            began,
            ["branch", "wait"],
        )
        gate.opened.set()
        wait_until(lambda: blocked() is None)


def test_a_handler_costs_a_write_when_it_hangs_and_none_while_it_moves_or_stays(
    engine: DurableEngine, clock: ManualClock, path: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    options, written = PoolState(engine=engine, handlers={"job": print}), list[int]()
    watch = slow_task_report.Activity(options)

    def counted(claim: Claim, text: str) -> None:
        written.append(1)
        progress_and_log_buffer.note_activity(claim, text)

    monkeypatch.setattr(slow_task_report, "note_activity", counted)

    def look_after(seconds: float) -> None:
        clock.advance(seconds)
        watch.turn()

    def handler(engine: DurableEngine, task: Any) -> None:
        for step in "abc":
            engine.checkpoint(task_id=task.task_id, step_name=step, fn=lambda: look_after(4))
        assert not written
        for _ in range(6):
            look_after(20)
        with refusing(path, "runs", "NEW.activity IS NOT NULL"):
            progress_and_log_buffer.write_journals(engine)
        progress_and_log_buffer.write_journals(engine)
        assert own_calls(seen(engine, Want(leases=1)).leases[0].in_progress[0]) == ["handler", "look_after"]

    settlement = run_handler(
        engine, claim_of(engine.database, started(engine, lease=3600)), handler, options.executing
    )
    assert settlement is not None
    assert (settlement.result, written) == ("null", [1])
    watch.turn()
    progress_and_log_buffer.write_journals(engine)
    assert rows(path, "SELECT activity FROM runs") == [(None,)]


@pytest.mark.sqlite
def test_many_slow_runs_are_written_a_part_at_a_time(
    engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    options, task, written = (
        PoolState(engine=engine, handlers={"job": print}),
        started(engine),
        dict[object, str](),
    )
    monkeypatch.setattr(slow_task_report, "note_activity", written.__setitem__)
    for token in range(700):
        claim = claim_of(engine.database, replace(task, claim_token=token))
        claim.enter(options.executing, engine.database.stopwatch())
        claim.handler.thread = 1
    watch, counts = slow_task_report.Activity(options), []
    clock.advance(5)
    for _ in range(2):
        watch.turn()
        counts.append(len(written))
    assert counts == [500, 700]


async def _innermost() -> None:
    await asyncio.Event().wait()


async def _pages() -> AsyncIterator[int]:
    await _innermost()
    yield 1


async def _in_generator() -> None:
    async for _ in _pages():
        pass


async def _in_group() -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(_innermost())


async def _deep(depth: int) -> None:
    await (_deep(depth - 1) if depth else _innermost())


@pytest.mark.parametrize(
    "awaited",
    [
        _in_generator,
        _in_group,
        lambda: _deep(100),
        lambda: asyncio.wait_for(_innermost(), 60),
        lambda: asyncio.gather(asyncio.sleep(0), _innermost()),
        lambda: asyncio.create_task(_innermost()),
    ],
    ids=["generator", "group", "deep", "wait_for", "gather", "task"],
)
async def test_awaits_are_followed_to_the_innermost_one(awaited: Callable[[], Awaitable[object]]) -> None:
    async def outer() -> None:
        await awaited()

    task = asyncio.create_task(outer())
    for _ in range(5):
        await asyncio.sleep(0)
    stack = stack_of(threading.get_ident(), task, ())
    task.cancel()
    await asyncio.wait([task])
    assert [frame.function for frame in stack[-2:]] == ["_innermost", "wait"]
    assert len(stack) <= 24


def took(app: Dura, task_id: str) -> dict[str, float | None]:
    detail = seen(app.engine, Want(task_id=task_id)).task
    assert detail is not None
    return {step.name: step.seconds for step in detail.checkpoints}


def test_the_time_of_a_step_excludes_the_waits_before_it(app: Dura, sandbox: Sandbox) -> None:
    def fetch(attempt: int) -> None:
        if attempt == 1:
            raise RetryAfter(600)

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("fetch", fetch, ctx.attempt)
        ctx.on_failure("refund", int)
        ctx.ask("ship", "Ship?")

    handle = order.spawn()
    sandbox.advance(hours=2)
    handle.cancel()
    sandbox.drain()
    assert took(app, handle.task_id) == {"fetch": 0, "refund": 0}


def test_steps_that_execute_together_each_have_their_whole_time(
    live: Dura, gate: Gate, clock: ManualClock
) -> None:
    @live.task
    async def both(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.step("a", gate.wait_async), ctx.step("b", gate.wait))

    handle = both.spawn()
    with hanging(live, gate, 2):
        clock.advance(7)
    assert took(live, handle.task_id) == {"a": 7, "b": 7}
