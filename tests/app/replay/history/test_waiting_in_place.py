"""An ordinary task stays at a wait instead of being replayed, unless its worker is needed."""

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from dura import Context, Dura, DurableEngine, Handle, Heartbeat
from dura.app.execution.waits.waits import Waits
from dura.db.concurrency.work_signal import WorkSignal
from dura.testing import Sandbox
from dura.workers import worker
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import hurry
from support.stores.stores import Address, rows

TURNS = 10


@pytest.fixture(autouse=True)
def endless_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    """No stay ends because the machine is slow, so a run that leaves has another reason."""
    hurry(monkeypatch)
    for name in ("_PARKING_SECONDS", "_MAX_STAY_SECONDS", "_LEASE_PART"):
        monkeypatch.setattr(worker, name, 600.0)


@pytest.fixture
def shop(engine: DurableEngine) -> Dura:
    app = Dura(engine.database.address)
    app.use(engine)
    return app


@contextmanager
def pool(app: Dura, count: int, **options: Any) -> Iterator[WorkSignal]:
    """Workers that are all idle when the block begins."""
    signals = app.engine.database.work_signals
    with app.workers(count, **options):
        wait_until(lambda: signals and len(signals[0]) == count)
        yield signals[0]


def listener(app: Dura, starts: list[object], **options: Any) -> Any:
    @app.task(**options)
    def listen(ctx: Context) -> int:
        starts.append("start")
        return ctx.receive("number", int)

    return listen


def waits(handle: Handle[Any], path: Address, step: str = "number") -> None:
    sql = "SELECT 1 FROM waits WHERE task_id = ? AND step_name = ?"
    wait_until(lambda: rows(path, sql, handle.task_id, step))


@pytest.mark.parametrize("how", ["result", "gather", "map"])
def test_a_parent_that_waits_for_children_in_turn_starts_once(
    shop: Dura, done: list[object], how: str
) -> None:
    @shop.task
    def page(number: int) -> int:
        return number

    @shop.task
    def pages(ctx: Context) -> int:
        done.append("start")
        if how == "result":
            return sum(page.spawn(number).result() for number in range(TURNS))
        if how == "gather":
            return sum(sum(ctx.gather(page.spawn(number), page.spawn(0))) for number in range(TURNS))
        return sum(sum(ctx.map(f"pages {number}", page, [number, 0])) for number in range(TURNS))

    with pool(shop, 2 if how == "result" else 3):
        assert pages.spawn().result(60) == sum(range(TURNS))
    assert done == ["start"]


def test_messages_that_come_one_by_one_cost_no_replay_even_with_one_worker(
    shop: Dura, path: Address, done: list[object]
) -> None:
    @shop.task
    def chat(ctx: Context) -> list[int]:
        done.append("start")
        return [ctx.receive(f"turn {number}", int) for number in range(TURNS)]

    other = Dura(path)  # Like another process, it shares no signal with the pool.
    other.use(DurableEngine(path, clock=shop.engine.database.options["clock"]))
    remote = other.task(name="chat")(lambda: None)
    with pool(shop, 1):
        handle = chat.spawn()
        for number in range(TURNS):
            waits(handle, path, f"turn {number}")
            (remote.handle(handle.task_id) if number % 2 else handle).send(number)
        assert handle.result(60) == list(range(TURNS))
    other.engine.close()
    assert done == ["start"]


def test_a_stay_ends_with_an_event_a_timeout_or_a_short_sleep(
    shop: Dura, path: Address, clock: ManualClock, done: list[object]
) -> None:
    @shop.task
    def order(ctx: Context) -> list[object]:
        done.append("start")
        got = [ctx.wait_for_event("paid"), ctx.receive("note", str, timeout=5, default="none")]
        ctx.sleep("nap", 1)
        return got

    with pool(shop, 1):
        handle = order.spawn()
        waits(handle, path, "paid")
        shop.emit("paid", 7)
        for step, seconds in (("note", 5), ("nap", 1)):
            waits(handle, path, step)
            clock.advance(seconds)
        assert handle.result(60) == [7, "none"]
    assert done == ["start"]


def test_a_stay_writes_twice_however_often_it_is_woken(
    shop: Dura, path: Address, done: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    looks, reads, look, is_over = [], [], Waits._look, Waits._is_stay_over
    monkeypatch.setattr(Waits, "_look", lambda *args, **how: looks.append(1) or look(*args, **how))
    monkeypatch.setattr(Waits, "_is_stay_over", lambda *args: reads.append(1) or is_over(*args))
    listen = listener(shop, done)
    with pool(shop, 1):
        handle = listen.spawn()
        wait_until(lambda: len(reads) >= 4)
        handle.send(1)
        assert handle.result(60) == 1
    assert len(looks) == 2


def test_the_commit_that_ends_a_wait_notifies_those_that_stay(
    shop: Dura, path: Address, done: list[object]
) -> None:
    listen, signal = listener(shop, done), WorkSignal()
    with pool(shop, 1):
        handle = listen.spawn()
        waits(handle, path)
        shop.engine.database.work_signals.append(signal)
        watching = threading.Thread(target=signal.watch, args=(signal.version, 600), daemon=True)
        watching.start()
        handle.send(1)
        wait_until(lambda: not watching.is_alive())
        shop.engine.database.work_signals.remove(signal)


@pytest.mark.parametrize(
    "wait",
    [lambda ctx: ctx.sleep("night", 8 * 3600), lambda ctx: ctx.ask("ok", "Ship?")],
    ids=["sleep", "ask"],
)
def test_a_long_sleep_and_a_question_are_parked(
    shop: Dura, done: list[object], wait: Callable[[Context], object]
) -> None:
    @shop.task
    def slow(ctx: Context) -> None:
        done.append("start")
        wait(ctx)

    with pool(shop, 2):
        handle = slow.spawn()
        wait_until(lambda: handle.status() == "sleeping")


def test_a_run_is_parked_when_its_stay_is_over(
    shop: Dura, done: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker, "_MAX_STAY_SECONDS", 0.01)
    listen = listener(shop, done)
    with pool(shop, 2):
        handle = listen.spawn()
        wait_until(lambda: handle.status() == "sleeping")
        handle.send(1)
        assert handle.result(60) == 1
    assert done == ["start", "start"]


@pytest.mark.parametrize("count", [1, 3])
def test_parents_in_all_workers_make_room_for_their_children(
    shop: Dura, done: list[object], count: int
) -> None:
    @shop.task
    def page(number: int) -> int:
        return number

    @shop.task
    def pages(ctx: Context) -> int:
        done.append("start")
        return sum(page.spawn(number).result() for number in range(4))

    with pool(shop, count):
        assert [each.result(60) for each in [pages.spawn() for _ in range(count)]] == [6] * count


@pytest.mark.parametrize("delay", [0, 5])
def test_a_run_that_stays_makes_room_for_work_that_becomes_due(
    shop: Dura, path: Address, clock: ManualClock, done: list[object], delay: int
) -> None:
    listen, other = listener(shop, done), shop.task(name="other")(lambda: 1)
    with pool(shop, 1):
        handle = listen.spawn()
        waits(handle, path)
        assert handle.status() == "running"
        waiting = other.options(delay=delay).spawn()
        clock.advance(delay)
        assert waiting.result(60) == 1
        assert handle.status() == "sleeping"


def test_a_backlog_is_noticed_once_and_ends_when_a_worker_is_idle(
    shop: Dura, path: Address, done: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    reads, anything_due = [], worker.anything_due
    monkeypatch.setattr(worker, "anything_due", lambda *a, **k: reads.append(1) or anything_due(*a, **k))
    listen = listener(shop, done)
    backlog = [listen.spawn() for _ in range(TURNS)]
    with pool(shop, 1):
        assert [each.status() for each in backlog] == ["sleeping"] * TURNS
        assert len(reads) == 1
        alone = listen.spawn()
        waits(alone, path)
        assert alone.status() == "running"


def test_an_idle_worker_of_a_lane_is_not_free_for_higher_priorities(engine: DurableEngine) -> None:
    lane = worker.Worker(worker.PoolState(engine=engine, handlers={}), worker_id="w", max_priority=0)
    assert [lane.is_free_for(each) for each in (-1, 0, 1, None)] == [True, True, False, False]


@pytest.mark.parametrize("why", ["drain", "pause", "limit"])
def test_a_run_leaves_when_its_pool_drains_or_its_queue_is_restricted(
    shop: Dura, path: Address, done: list[object], why: str
) -> None:
    listen = listener(shop, done)
    with pool(shop, 2, grace=60):
        handle = listen.spawn()
        waits(handle, path)
        assert handle.status() == "running"
        if why != "drain":
            shop.engine.pause_queue("default") if why == "pause" else shop.engine.limit_queue("default", 1)
            wait_until(lambda: handle.status() == "sleeping")
    assert handle.status() == "sleeping"


@pytest.mark.parametrize(("why", "state"), [("cancel", "cancelled"), ("deadline", "failed")])
def test_a_task_that_ends_while_it_stays_is_undone(
    shop: Dura, path: Address, clock: ManualClock, done: list[object], why: str, state: str
) -> None:
    @shop.task(deadline=20)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        ctx.receive("number", int)

    with pool(shop, 1):
        handle = order.spawn()
        waits(handle, path)
        if why == "cancel":
            handle.cancel()
        else:
            clock.advance(19.5)
            wait_until(lambda: handle.status() == "sleeping")
            clock.advance(1)
        wait_until(lambda: handle.status() == state)
    assert done == ["refund"]


def test_each_stay_is_a_sign_of_life(
    shop: Dura, path: Address, clock: ManualClock, done: list[object]
) -> None:
    @shop.task
    def chat(ctx: Context) -> None:
        done.append("start")
        for number in range(3):
            ctx.receive(f"turn {number}", int)

    heartbeat = Heartbeat(clock=shop.engine.database.stopwatch)
    with pool(shop, 1, heartbeat=heartbeat):
        handle = chat.spawn()
        for number in range(3):
            waits(handle, path, f"turn {number}")
            wait_until(lambda: heartbeat.seconds_since_beat() == 0)
            assert rows(path, "SELECT 1 FROM runs WHERE activity != ''") == []
            clock.advance(2)
            handle.send(number)
        handle.result(60)
    assert done == ["start"]


def test_nothing_stays_without_a_pool(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    handle = listener(app, done).spawn()
    sandbox.drain()
    assert handle.status() == "sleeping"


KILLED = """
import os, sys
from dura import Context, Dura

app = Dura(sys.argv[1])

@app.task
def page(number: int) -> int:
    if number == 28 and sys.argv[2] == "dies":
        os.kill(os.getpid(), 9)
    return number

@app.task
def pages(ctx: Context) -> int:
    return sum(page.spawn(number).result() for number in range(30))

with app.workers(2):
    print(pages.options(key="pages").spawn().result())
"""


@pytest.mark.crash
@pytest.mark.session
def test_a_parent_that_is_killed_at_a_wait_goes_on_with_the_same_children(path: Address) -> None:
    command = [sys.executable, "-c", KILLED, str(path)]
    assert abs(forked.run([*command, "dies"], check=False, timeout=120).returncode) == 9
    again = forked.run([*command, "lives"], check=True, timeout=120, capture_output=True, text=True)
    assert int(again.stdout) == sum(range(30))
    assert rows(path, "SELECT count(*) FROM tasks") == [(31,)]
