"""A pool that has the code of a task calls its `ended` hooks if the task misses its deadline without a worker."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from dura import AsyncContext, Context, DeadlineExceeded, Dura, DurableEngine, process_task
from dura.store.claims import deadlines
from dura.store.queries.engine_queries import has_ended_in
from dura.workers.background import periodic_jobs
from dura.workers.background.periodic_jobs import DeadlineWatch
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.pool_state import PoolState
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.pools import hurry


@pytest.fixture
def shop(engine: DurableEngine, monkeypatch: pytest.MonkeyPatch) -> Dura:
    hurry(monkeypatch)
    monkeypatch.setattr(periodic_jobs, "_LATE_SECONDS", 0)
    app = Dura(engine.database.address)
    app.use(engine)
    return app


def with_hook(app: Dura, ended: Callable[..., object], kind: str = "ordinary") -> Any:
    """A task with a deadline, in a queue that no pool of these tests serves."""
    app.hook(SimpleNamespace(ended=ended))

    @task_of(app, kind, queue="gpu", deadline=5)
    async def render(ctx: AsyncContext) -> None: ...

    return render


def turn(watch: DeadlineWatch, times: int = 2) -> None:
    for _ in range(times):
        watch.turn()


def end_pool(engine: DurableEngine) -> None:
    for wait in engine.database.at_pool_end:
        wait()


@contextmanager
def registered(app: Dura) -> Iterator[None]:
    """A pool that lives, but takes no turns."""
    lock = app.engine.database.pool_lock()
    registration = Registration(PoolState(engine=app.engine, handlers=app.handlers()), ["w"], lock.suffix)
    try:
        wait_until(lambda: registration.start() or deadlines.names_of_living_pools(app.engine.database))
        yield
    finally:
        lock.release()


@both_kinds
def test_two_pools_call_the_hook_once_with_the_context_of_the_task(
    shop: Dura, clock: ManualClock, kind: str
) -> None:
    def ended(ctx: Any, info: Any, error: Any) -> None:
        facts = ctx.queue, dict(ctx.meta), ctx.attempt, ctx.scheduled_for, ctx.current_step
        told.append((ctx.task_id, type(ctx), facts, info.state, type(error)))

    told: list[Any] = []
    render = with_hook(shop, ended, kind)
    late = [render.options(meta={"tenant": "acme"}).spawn().task_id for _ in range(5)]
    with shop.workers(1, queues=["default"]), shop.workers(1, queues=["default"]):
        clock.advance(5)
        wait_until(lambda: len(told) >= len(late))
    context, facts = AsyncContext if kind == "async" else Context, ("gpu", {"tenant": "acme"}, 1, None, None)
    assert sorted(told) == [(each, context, facts, "failed", DeadlineExceeded) for each in sorted(late)]


def test_a_pool_without_the_code_leaves_the_task_to_one_that_has_it(
    shop: Dura, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deadlines, "BATCH", 1)
    told: list[str] = []
    late = with_hook(shop, lambda ctx, *_: told.append(ctx.task_id)).spawn()
    with registered(shop):
        unknown = shop.task(name="unknown", deadline=6)(lambda: None).spawn()
        clock.advance(6)
        turn(DeadlineWatch(shop.engine), 5)
        assert (late.status(), unknown.status()) == ("pending", "failed")
        turn(DeadlineWatch(shop.engine, shop.handlers()))
    wait_until(lambda: told == [late.task_id])


def test_it_waits_for_a_frozen_pool_only_for_a_while_and_not_for_a_dead_one(
    shop: Dura, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(periodic_jobs, "_TURNS_FOR_OTHERS", 3)
    render, watch = with_hook(shop, print), DeadlineWatch(shop.engine)
    first, second = render.spawn(), render.options(deadline=10).spawn()
    with registered(shop):
        clock.advance(5)
        turn(watch, 3)
        assert first.status() == "pending"
        watch.turn()
        assert first.status() == "failed"
    clock.advance(100)
    wait_until(lambda: not deadlines.names_of_living_pools(shop.engine.database))
    turn(watch)
    assert second.status() == "failed"


def test_a_hook_that_hangs_holds_up_neither_turns_nor_other_hooks_nor_the_end_of_the_pool(
    shop: Dura, clock: ManualClock, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def ended(ctx: Any, info: Any, error: Any) -> None:
        if ctx.task_id == hangs.task_id:
            release.wait(60)
        told.append((ctx.task_id, info.state))

    monkeypatch.setattr(periodic_jobs, "_POOL_END_SECONDS", 0.01)
    release, told = threading.Event(), list[Any]()
    render = with_hook(shop, ended)
    hangs, requeued = render.spawn(), render.options(deadline=6).spawn()
    watch = DeadlineWatch(shop.engine, shop.handlers())
    clock.advance(6)
    try:
        turn(watch)
        shop.engine.requeue_task(requeued.task_id)
        watch.turn()
        wait_until(lambda: told == [(requeued.task_id, "failed")])
        end_pool(shop.engine)
        assert "the `ended` hook has not finished" in caplog.text
    finally:
        release.set()
    wait_until(lambda: "dura-ended" not in [thread.name for thread in threading.enumerate()])


def test_a_hook_can_run_no_step_and_its_failure_loses_no_other_call(
    shop: Dura, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ended(ctx: Any, info: Any, error: Any) -> None:
        told.append("called")
        ctx.step("late", told.append, "step")

    monkeypatch.setattr(periodic_jobs, "_POOL_END_SECONDS", 60)
    told: list[str] = []
    render = with_hook(shop, ended)
    render.spawn(), render.spawn()
    clock.advance(5)
    turn(DeadlineWatch(shop.engine, shop.handlers()))
    end_pool(shop.engine)
    assert told == ["called"] * 2


def test_a_worker_that_returns_after_its_lease_does_not_report_the_end_again(
    shop: Dura, clock: ManualClock
) -> None:
    told: list[str] = []
    late = with_hook(shop, lambda ctx, *_: told.append(ctx.task_id)).spawn()
    task = claim(shop.engine, timeout_secs=3)
    clock.advance(5)
    shop.engine.database.write(lambda tx: tx.changes("UPDATE tasks SET undoes = 0"))
    turn(DeadlineWatch(shop.engine, shop.handlers()))
    wait_until(lambda: told == [late.task_id])
    assert not shop.engine.database.read(partial(has_ended_in, run_id=task.run_id, token=task.claim_token))


def test_a_pool_without_the_code_logs_that_undo_steps_are_still_to_run(shop, engine, clock, caplog):
    @shop.task(deadline=5)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", int)
        ctx.wait_for_event("packed")

    handle = order.spawn()
    process_task(engine, handlers=shop.handlers(), task=claim(engine))
    clock.advance(3600)
    turn(DeadlineWatch(engine))
    assert f"task {handle.task_id} will fail after a worker has run its undo steps" in caplog.text
