"""Async runs store their results together and claim their successors, and a step's commit shows that the next one may begin."""

import asyncio
import subprocess
import sys
import threading

import pytest

from dura import AsyncContext, Dura
from dura.app.execution import run_preconditions, store_access
from dura.app.execution.steps.steps import Steps
from dura.store.claim_state.held_claim import claim_of, current
from dura.store.steps import checkpoints
from dura.workers.aio import async_store_calls
from dura.workers.aio.async_runs import Succession
from dura.workers.aio.event_loop import new_loop
from dura.workers.background.periodic_jobs import RunWatch
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.claims import claim
from support.stores.pools import hurry

pytestmark = [pytest.mark.server, pytest.mark.borrowed]


@pytest.fixture
def app(engine, path, monkeypatch):
    hurry(monkeypatch)
    app = Dura(path)
    app.use(engine)
    return app


def note_batches(monkeypatch, engine):
    """The numbers of step results that the event loop has handed over at once."""
    batches, try_writes = [], engine.database.try_writes

    def noted(requests, meanwhile):
        if results := sum(each.operation is checkpoints.keep_all for each in requests):
            batches.append(results)
        try_writes(requests, meanwhile)

    monkeypatch.setattr(engine.database, "try_writes", noted)
    return batches


def test_steps_that_end_together_share_one_commit(app, engine, monkeypatch):
    batches, all_begun = note_batches(monkeypatch, engine), asyncio.Barrier(20)

    async def meet(number: int) -> int:
        await all_begun.wait()
        return number

    @app.task
    async def job(ctx: AsyncContext, number: int) -> int:
        return await ctx.step("meet", meet, number)

    handles = [job.spawn(number) for number in range(20)]
    with app.workers(2):
        assert [each.result(timeout=60) for each in handles] == list(range(20))
    # The last one to arrive does not wait, so it may be a turn of the loop ahead. And a batch begins
    # whenever that of the last claims has ended, which may be while the others wake up.
    assert sum(batches) == 20
    assert len(batches) <= 3


@pytest.mark.parametrize("second_is_sent", [True, False])
def test_a_committed_step_goes_on_before_the_next_commit_has_ended(app, engine, monkeypatch, second_is_sent):
    """It waits for the next batch to be sent, but not for long if that is held up, as by a lock."""
    monkeypatch.setattr(async_store_calls, "_HEAD_START", 3600 if second_is_sent else 0.01)
    try_writes, batches, was_in_time = engine.database.try_writes, [], []
    first_is_sent, second_has_result, first_has_gone_on = (threading.Event() for _ in range(3))
    both_begun = asyncio.Barrier(2)

    def in_turn(requests, meanwhile):
        batches.append(requests)
        if len(batches) == 1:
            first_is_sent.set()
            second_has_result.wait(60)
        if len(batches) == 2 and not second_is_sent:
            was_in_time.append(first_has_gone_on.wait(60))
        try_writes(requests, meanwhile)
        if len(batches) == 2 and second_is_sent:
            was_in_time.append(first_has_gone_on.wait(60))

    async def meet(is_first: bool) -> None:
        await both_begun.wait()
        if not is_first:
            await asyncio.to_thread(first_is_sent.wait, 60)
            asyncio.get_running_loop().call_soon(second_has_result.set)

    @app.task
    async def job(ctx: AsyncContext, is_first: bool) -> None:
        await ctx.step("meet", meet, is_first)
        if is_first:
            first_has_gone_on.set()

    monkeypatch.setattr(engine.database, "try_writes", in_turn)
    handles = [job.spawn(True), job.spawn(False)]
    with app.workers(2):
        assert [each.result(timeout=120) for each in handles] == [None, None]
    assert was_in_time == [True]


def test_a_task_that_is_cancelled_in_its_step_does_not_harm_those_that_share_its_commit(app, engine):
    all_begun, calls = asyncio.Barrier(10), []

    async def meet(number: int) -> int:
        calls.append(number)
        await all_begun.wait()
        if number == 3:
            engine.cancel_task(handles[3].task_id)
        return number

    @app.task
    async def job(ctx: AsyncContext, number: int) -> int:
        return await ctx.step("meet", meet, number) + await ctx.step("more", abs, 100)

    handles = [job.spawn(number) for number in range(10)]
    with app.workers(2):
        others = [each.result(timeout=60) for each in handles if each is not handles[3]]
        wait_until(lambda: handles[3].status() == "cancelled")
    assert others == [100 + number for number in range(10) if number != 3]
    assert sorted(calls) == list(range(10))


def test_a_finished_async_run_claims_the_next_one_but_leaves_ordinary_ones_to_the_workers(app, monkeypatch):
    successors, note_attempt, ran = [], Succession.note_attempt, []

    def noted(succession, request):
        try:
            return note_attempt(succession, request)
        finally:
            successors.append(succession.successor and succession.successor.name)

    monkeypatch.setattr(Succession, "note_attempt", noted)
    may_end = threading.Event()

    @app.task
    async def fetch(number: int) -> None:
        await asyncio.to_thread(busy.wait, 60)
        ran.append(number)

    @app.task
    def mail() -> None:
        busy.set()
        may_end.wait(60)

    busy = threading.Event()
    handles = [fetch.spawn(0), mail.spawn(), fetch.spawn(1), fetch.spawn(2), mail.spawn(), fetch.spawn(3)]
    with app.workers(1, concurrency=1):
        try:
            wait_until(lambda: len(successors) == 3)
            assert (ran, successors) == ([0, 1, 2], ["fetch", "fetch", None])
            assert [each.status() for each in handles[4:]] == ["pending", "pending"]
        finally:
            may_end.set()
        for each in handles:
            each.result(timeout=60)


def test_a_run_that_is_claimed_as_the_pool_stops_is_given_back_unbegun(app, monkeypatch):
    note_attempt, claimed, ran = Succession.note_attempt, threading.Event(), []

    def noted(succession, request):
        claimed.set()
        wait_until(succession._worker.is_stopping)
        return note_attempt(succession, request)

    monkeypatch.setattr(Succession, "note_attempt", noted)

    @app.task
    async def fetch(number: int) -> None:
        ran.append(number)

    first, second = fetch.spawn(0), fetch.spawn(1)
    with app.workers(1, concurrency=1):
        assert claimed.wait(60)
    assert (ran, first.status(), second.status()) == ([0], "completed", "pending")


@both_kinds
def test_no_read_precedes_a_step_that_follows_a_commit(app, kind, monkeypatch):
    looked, look, now = [], checkpoints.check_and_read_outcome, [1e12]
    monkeypatch.setattr(store_access, "monotonic", lambda: now[0])
    monkeypatch.setattr(
        checkpoints,
        "check_and_read_outcome",
        lambda *args, **how: looked.append(how["step"]) or look(*args, **how),
    )
    monkeypatch.setattr(store_access.claims_version, "value", _Unchanging())

    def take_long() -> None:
        now[0] += 10

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        for name in "abc":
            await ctx.step(name, take_long)
        take_long()
        await ctx.step("d", take_long)

    handle = job.spawn()
    with app.workers(1):
        handle.result(timeout=60)
    assert looked == (["a", "d"] if kind == "ordinary" else [])


def test_async_runs_share_the_read_that_finds_a_cancellation_between_steps(app, path, monkeypatch):
    sizes, confirm, now, done = [], Steps.confirm_claims, [1e12], []
    monkeypatch.setattr(store_access, "monotonic", lambda: now[0])
    monkeypatch.setattr(Steps, "confirm_claims", lambda runs: sizes.append(len(runs)) or confirm(runs))
    monkeypatch.setattr(store_access.claims_version, "value", _Unchanging())
    monkeypatch.setattr(RunWatch, "turn", lambda _: None)
    arrived, all_arrived = [], asyncio.Event()

    @app.task
    async def job(ctx: AsyncContext, number: int) -> None:
        await ctx.step("first", int)
        arrived.append(number)
        if len(arrived) == 3:
            sizes.clear()
            await asyncio.get_running_loop().run_in_executor(None, handles[0].cancel)
            now[0] += 10
            all_arrived.set()
        await all_arrived.wait()
        await ctx.step("second", done.append, number)

    handles = [job.spawn(number) for number in range(3)]
    with app.workers(1):
        wait_until(lambda: [each.status() for each in handles] == ["cancelled", "completed", "completed"])
    assert sorted(done) == [1, 2]
    assert max(sizes) > 1


class _Unchanging(int):
    """A claims version that the pool's own writes, such as its heartbeats, do not raise."""

    def __add__(self, other):
        return self


@both_kinds
def test_no_step_follows_one_in_which_another_process_has_cancelled_the_task(app, path, kind):
    done = []

    def cancel() -> None:
        program = "import sys, dura; dura.DurableEngine(sys.argv[1]).cancel_task(sys.argv[2])"
        subprocess.run([sys.executable, "-c", program, str(path), handle.task_id], check=True)

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        await ctx.step("charge", cancel)
        await ctx.step("ship", done.append, "ship")

    handle = order.spawn()
    with app.workers(1):
        wait_until(lambda: handle.status() == "cancelled")
    assert done == ["refund"]


@pytest.mark.parametrize("cancelled", [0, 1])
def test_tasks_that_were_spawned_by_name_store_their_options_together(app, engine, monkeypatch, cancelled):
    writes, begun, fill_in = [], [], run_preconditions.fill_in
    monkeypatch.setattr(
        run_preconditions, "fill_in", lambda tx, tasks: writes.append(len(tasks)) or fill_in(tx, tasks)
    )

    @app.task(name="job", deadline=1000)
    async def job(ctx: AsyncContext) -> None:
        begun.append(current.get().deadline_at)

    engine.spawn_many([{"name": "job", "params": {}}] * 10)
    claims = [claim_of(engine.database, claim(engine)) for _ in range(10)]
    for each in claims[:cancelled]:
        engine.cancel_task(each.task.task_id)
    call = async_store_calls.StoreCalls(engine.database, 10)

    async def run(held):
        current.set(held)
        await app.handlers()["job"].run(engine, held, call)

    async def run_all():
        await asyncio.gather(*map(run, claims))

    try:
        asyncio.run(run_all(), loop_factory=new_loop)
    finally:
        call.shutdown(60)
    assert len(begun) == 10 - cancelled
    assert all(begun)
    assert cancelled or set(writes) == {10}
