"""A task keeps its worker during a wait only as long as a replay takes, and counts as waiting meanwhile."""

import asyncio
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, Every, GiveUp, Handle, Limit, RetryAfter
from dura.records import Cause, Want
from dura.store.scheduling.schedule_overlap import working_task
from dura.store.waits.stays import IS_RESTING, IS_STAYING
from dura.workers.worker import Worker
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import always_stay, hurry, lose_all_workers, seen, supposing

pytestmark = pytest.mark.server

both_kinds = pytest.mark.parametrize("is_async", [False, True], ids=["ordinary", "async"])


@pytest.fixture
def shop(real: Dura, ready_store: object, monkeypatch: pytest.MonkeyPatch) -> Dura:
    hurry(monkeypatch)
    return real


@pytest.fixture
def staying(shop: Dura, monkeypatch: pytest.MonkeyPatch) -> Dura:
    always_stay(monkeypatch)
    return shop


class Work:
    """A function that works until the test ends."""

    def __init__(self) -> None:
        self.begun, self.over = threading.Event(), threading.Event()

    def call(self) -> None:
        self.begun.set()
        self.over.wait(60)


@pytest.fixture
def work() -> Iterator[Work]:
    yield (work := Work())
    work.over.set()


def stays(app: Dura, task_id: str) -> bool:
    sql = f"SELECT 1 FROM runs r WHERE task_id = ? AND {IS_STAYING}"
    return bool(app.engine.database.read(lambda each: each.execute(sql, (task_id,)).fetchall()))


def wait_for_idle_workers(app: Dura, count: int) -> None:
    """A task gives up its worker for another one that is due, unless a further worker has started."""
    wait_until(lambda: sum(map(len, app.engine.database.work_signals)) == count)


def blame(app: Dura) -> dict[str, tuple[int, int]]:
    return supposing(app.engine, lose_all_workers)


def checkout(app: Dura, is_async: bool) -> Any:
    def ordinary(ctx: Context) -> int:
        return ctx.wait_for_event("paid", int)

    async def awaiting(ctx: AsyncContext) -> int:
        return await ctx.wait_for_event("paid", int)

    return app.task(awaiting if is_async else ordinary)


# --- how long a stay is -----------------------------------------------------------------------------------------------


def run_to_its_end(app: Dura, task: Any, clock: ManualClock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a task whose stays and sleeps take no real time."""
    monkeypatch.setattr(Worker, "wait_in_place", lambda _, seconds, __: clock.advance(seconds))

    def has_ended(handle: Handle[None]) -> bool:
        info = handle.info()
        if info.state == "sleeping" and info.available_at is not None:
            clock.moment = max(clock.moment, info.available_at)
            app.engine.database.work_signals[0].notify_all()
        return info.state == "completed"

    with app.workers(1):
        wait_until(lambda: app.engine.database.work_signals)
        handle = task.spawn()
        wait_until(lambda: has_ended(handle))


@pytest.mark.parametrize(("slow", "starts"), [("step", 6), ("replay", 2)])
def test_a_slow_replay_lengthens_a_stay_but_a_slow_step_does_not(
    shop, clock, done, monkeypatch, slow, starts
):
    def download() -> None:
        clock.advance(2)
        time.sleep(0.25)

    @shop.task
    def convert(ctx: Context) -> None:
        done.append("start")
        if slow == "replay":
            clock.advance(2)
        ctx.step("download", download)
        for number in range(5):
            ctx.sleep(f"pause {number}", 0.25)

    run_to_its_end(shop, convert, clock, monkeypatch)
    assert len(done) == starts


@pytest.mark.slow
@pytest.mark.sqlite
@pytest.mark.parametrize(("seconds", "most"), [(0.01, 1), (0.055, 27)])
def test_the_replays_of_a_loop_of_short_waits_do_not_grow_with_it(
    shop, clock, done, monkeypatch, seconds, most
):
    @shop.task
    def watch(ctx: Context) -> None:
        done.append("start")
        for number in range(300):
            ctx.step(f"look {number}", int)
            ctx.sleep(f"pause {number}", seconds)

    run_to_its_end(shop, watch, clock, monkeypatch)
    assert len(done) <= most


# --- what others make of it -------------------------------------------------------------------------------------------


@both_kinds
def test_a_crash_is_blamed_on_the_child_and_not_counted_for_the_parent_that_waits(staying, work, is_async):
    convert = staying.task(name="convert")(lambda: work.call())

    def ordinary(ctx: Context) -> None:
        convert.spawn().result()

    async def awaiting(ctx: AsyncContext) -> None:
        await (await convert.aspawn()).aresult()

    upload = staying.task(awaiting if is_async else ordinary)
    with staying.workers(2):
        wait_for_idle_workers(staying, 2)
        handle = upload.spawn()
        wait_until(lambda: work.begun.is_set() and stays(staying, handle.task_id))
        [child] = staying.find(name="convert")
        assert blame(staying) == {child.task_id: (1, 1)}
        work.over.set()


@pytest.mark.parametrize("why", ["event", "async event", "refusal", "retry", "outside"])
def test_a_task_is_blamed_again_for_a_step_after_its_stay(staying, clock, work, monkeypatch, why):
    signal, tries = threading.Event(), []

    def fails_once() -> None:
        tries.append(1)
        if len(tries) == 1:
            raise RetryAfter(5)
        work.call()

    def event(ctx: Context) -> None:
        ctx.wait_for_event("paid")
        ctx.step("ship", work.call)

    async def async_event(ctx: AsyncContext) -> None:
        await ctx.wait_for_event("paid")
        await ctx.step("ship", work.call)

    def refusal(ctx: Context) -> None:
        try:
            same_lock.spawn().result()
        except GiveUp:
            ctx.step("ship", work.call)

    async def retry(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.wait_for_event("never"), ctx.step("ship", fails_once))

    async def outside(ctx: AsyncContext) -> None:
        loop = asyncio.get_running_loop()
        waiting, told = asyncio.create_task(ctx.wait_for_event("never")), loop.create_future()
        threading.Thread(
            target=lambda: signal.wait(60) and loop.call_soon_threadsafe(told.set_result, 1)
        ).start()
        await told
        waiting.cancel()
        await ctx.step("ship", work.call)

    if why == "refusal":
        monkeypatch.setattr(Worker, "wait_in_place", lambda *_: None)
    same_lock = staying.task(name="other", limit=Limit("lock", 1))(lambda: None)
    function = {each.__name__: each for each in (event, async_event, refusal, retry, outside)}
    task = staying.task(limit=Limit("lock", 1))(function[why.replace(" ", "_")])
    with staying.workers(2):
        handle = task.spawn()
        if why != "refusal":
            wait_until(lambda: stays(staying, handle.task_id))
        signal.set()
        staying.emit("paid", 1)
        wait_until(lambda: work.begun.is_set() or clock.advance(0.1))
        assert blame(staying) == {handle.task_id: (1, 1)}
        work.over.set()


@both_kinds
def test_a_schedule_starts_its_next_task_while_the_last_one_waits_on_its_worker(staying, clock, is_async):
    task = checkout(staying, is_async)
    staying.schedule("checkout", Every(2), task)
    with staying.workers(3):
        wait_for_idle_workers(staying, 3)
        clock.advance(2)
        wait_until(lambda: any(stays(staying, each.task_id) for each in staying.find()))
        [first] = staying.find()
        clock.advance(2)
        wait_until(lambda: len(staying.find()) == 2)
        assert stays(staying, first.task_id)


@pytest.mark.parametrize("ended_by", ["event", "message", "time", "task"])
def test_a_stay_whose_wait_is_over_counts_as_work_before_the_run_notices(
    staying, clock, work, monkeypatch, ended_by
):
    monkeypatch.setattr(Worker, "wait_in_place", lambda *_: work.call())
    child = staying.task(name="child")(lambda: None)
    waits = {
        "event": lambda ctx: ctx.wait_for_event("paid"),
        "message": lambda ctx: ctx.receive("note", int),
        "time": lambda ctx: ctx.sleep("nap", 1),
        "task": lambda ctx: child.options(queue="unserved").spawn().result(),
    }

    @staying.task
    def export(ctx: Context) -> None:
        waits[ended_by](ctx)

    def works(tx: Any) -> tuple[bool, bool]:
        tx.execute("UPDATE tasks SET schedule = 'export' WHERE task_id = ?", (handle.task_id,))
        resting = tx.execute(f"SELECT 1 FROM runs r WHERE {IS_RESTING}", {"now": tx.now}).fetchall()
        return working_task(tx.connection, "export", tx.now) is not None, not resting

    with staying.workers(2, queues=["default"]):
        handle = export.spawn()
        wait_until(work.begun.is_set)
        if ended_by == "task":
            staying.engine.cancel_task(staying.find(name="child")[0].task_id)
        else:
            assert supposing(staying.engine, works) == (False, False)
            {
                "event": lambda: staying.emit("paid"),
                "message": lambda: handle.send(1),
                "time": lambda: clock.advance(1),
            }[ended_by]()
        assert supposing(staying.engine, works) == (True, True)
        work.over.set()


@both_kinds
def test_the_monitor_names_the_event_of_a_stay_and_can_emit_it(staying, is_async):
    task = checkout(staying, is_async)
    with staying.workers(1):
        handle = task.spawn()
        wait_until(lambda: stays(staying, handle.task_id))
        snapshot = seen(staying.engine, Want(task_id=handle.task_id, awaited=5, approvals=5))
        assert [(each.cause, each.subject) for each in snapshot.task.why] == [(Cause.EVENT, "paid")]
        assert [(each.event_name, each.waiter_count) for each in snapshot.awaited] == [("paid", 1)]
        staying.engine.emit_event(
            event_name="paid", payload=7, actor="ada", seen_run_id=snapshot.approvals[0].run_id
        )
        assert handle.result(60) == 7
