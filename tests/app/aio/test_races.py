"""Each race between the calls of an async function ends the same way in every run."""

import asyncio
import threading
from collections import Counter
from contextlib import suppress
from datetime import timedelta

import anyio
import pytest

from app.stored import stored
from dura import AsyncContext, Dura, GiveUp, RetryAfter, Step
from support.processes.waiting import wait_until

pytestmark = pytest.mark.borrowed


async def first_of(**calls):
    tasks = {asyncio.ensure_future(call): name for name, call in calls.items()}
    ended, losers = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for loser in losers:
        loser.cancel()
    return sorted(tasks[each] for each in ended)


async def endless(done):
    done.append("endless")
    await asyncio.Event().wait()


async def with_timeout(call, seconds):
    async with asyncio.timeout(seconds):
        return await call


async def with_wait(call, seconds):
    task = asyncio.ensure_future(call)
    await asyncio.wait([task], timeout=seconds)
    if not task.done():
        raise TimeoutError
    return task.result()


async def with_as_completed(call, seconds):
    return await next(asyncio.as_completed([call], timeout=seconds))


def test_a_step_that_has_lost_stays_cancelled(app, sandbox, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        done.append(
            await first_of(slow=ctx.step("slow", endless, done), fast=ctx.step("fast", asyncio.sleep, 0))
        )
        await ctx.sleep("later", 60)

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert (handle.status(), done) == ("completed", ["endless", ["fast"], ["fast"]])
    assert stored(app, "SELECT kind FROM checkpoints WHERE checkpoint_name = 'slow'") == [("cancelled",)]


@pytest.mark.parametrize("events", [("paid", "left"), ("left", "paid")])
def test_of_two_events_that_no_worker_saw_the_earlier_one_wins(app, sandbox, done, events):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        done.extend(await first_of(paid=ctx.wait_for_event("paid"), left=ctx.wait_for_event("left")))
        await ctx.sleep("later", 60)

    job.spawn()
    sandbox.drain()
    for event in events:
        app.emit(event)
    sandbox.advance(minutes=1)
    assert done == [events[0]] * 2


@pytest.mark.parametrize("limit", [asyncio.wait_for, with_timeout, with_wait, with_as_completed])
@pytest.mark.parametrize(("minutes", "seen"), [(59, "paid"), (61, "late")])
def test_a_timeout_of_asyncio_ends_a_parked_wait_at_its_time(app, sandbox, done, limit, minutes, seen):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        try:
            done.append(await limit(ctx.wait_for_event("paid"), 3600))
        except TimeoutError:
            done.append("late")
        await ctx.sleep("later", 7200)

    handle = job.spawn()
    sandbox.advance(minutes=minutes)
    app.emit("paid", "paid")
    sandbox.advance(days=1)
    assert (handle.status(), set(done)) == ("completed", {seen})


def test_waits_in_a_row_beat_their_timeout_although_no_worker_looked_in_time(app, sandbox):
    @app.task
    async def job(ctx: AsyncContext) -> list[int]:
        async with asyncio.timeout(3600):
            return [await ctx.wait_for_event("a"), await ctx.wait_for_event("b")]

    handle = job.spawn()
    sandbox.drain()
    app.emit("a", 1)
    app.emit("b", 2)
    sandbox.now = sandbox.now.replace(day=2)
    assert handle.result() == [1, 2]


def test_a_timeout_that_has_fired_survives_a_step_that_is_inserted_into_it(app, sandbox, done):
    deployed = []

    @app.task
    async def job(ctx: AsyncContext) -> None:
        try:
            async with asyncio.timeout(3600):
                if deployed:
                    await ctx.step("weigh", int)
                await ctx.wait_for_event("paid")
            await ctx.step("ship", done.append, "ship")
        except TimeoutError:
            await ctx.step("refund", done.append, "refund")
        await ctx.sleep("later", 7200)

    handle = job.spawn()
    sandbox.advance(hours=2)
    deployed.append(True)
    app.emit("paid")
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["refund"])


def test_a_timeout_that_is_not_handled_costs_an_attempt_and_its_step_runs_again(app, sandbox, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        async with asyncio.timeout(0.01 if ctx.attempt == 1 else 60):
            await ctx.step("call", asyncio.sleep, 60 if ctx.attempt == 1 else 0)
        done.append(ctx.attempt)

    job.spawn()
    sandbox.advance(minutes=1)
    assert done == [2]


def test_a_question_that_has_lost_is_withdrawn(app, sandbox):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        await first_of(asked=ctx.ask("ship", "Ship?"), late=ctx.sleep("hour", 3600))
        await ctx.wait_for_event("never")

    job.spawn()
    sandbox.drain()
    assert len(app.engine.open_questions()) == 1
    sandbox.advance(hours=1)
    assert not app.engine.open_questions()


def test_a_result_can_be_awaited_again_after_a_timeout(app, sandbox, done):
    @app.task
    async def child(ctx: AsyncContext) -> int:
        await ctx.sleep("work", 9000)
        return 7

    @app.task
    async def job(ctx: AsyncContext) -> list[int]:
        handle = await child.aspawn()
        for hour in range(9):
            with suppress(TimeoutError):
                result = await asyncio.wait_for(handle.aresult(), 3600)
                break
            await ctx.step(f"remind {hour}", done.append, hour)
        await ctx.sleep("later", 60)
        return [hour, result]

    handle = job.spawn()
    sandbox.advance(days=1)
    assert (handle.result(), done) == ([2, 7], [0, 1])


def test_a_heartbeat_does_not_wake_its_task_for_ever(app, sandbox):
    async def beat():
        while True:
            await asyncio.sleep(600)

    @app.task
    async def job(ctx: AsyncContext) -> list[str]:
        return await first_of(beat=beat(), go=ctx.wait_for_event("go"))

    handle = job.spawn()
    assert sandbox.advance(days=7) == 6
    app.emit("go")
    assert handle.result() == ["go"]


def test_a_branch_that_sleeps_in_asyncio_resumes_beside_a_wait(app, sandbox):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        async def request():
            await asyncio.sleep(600)
            await ctx.step("request", app.emit, "reply")

        await asyncio.gather(request(), ctx.wait_for_event("reply"))

    handle = job.spawn()
    sandbox.advance(minutes=10)
    assert handle.status() == "completed"


def test_a_cancellation_that_nobody_asked_for_is_a_failed_attempt(app, sandbox, done):
    async def send() -> None:
        done.append("send")
        if len(done) == 1:
            raise asyncio.CancelledError

    @app.task
    async def job(ctx: AsyncContext) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx.step("send", send))

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert (handle.status(), done) == ("completed", ["send"] * 2)


@pytest.mark.parametrize("error", [GiveUp, ConnectionError])
def test_a_step_that_was_cancelled_for_a_failure_runs_once_the_failure_is_gone(app, sandbox, done, error):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx.step("slow", asyncio.sleep, 60 if ctx.attempt == 1 else 0))
            await ctx.step("quick", done.append, "quick")
            if ctx.attempt == 1:
                raise error

    handle = job.spawn()
    sandbox.advance(minutes=1)
    if error is GiveUp:
        app.engine.requeue_task(handle.task_id)
    assert (handle.result(), done) == (None, ["quick"])


def test_steps_that_fail_together_keep_their_own_attempts_and_due_times(app, sandbox, done):
    began = sandbox.now

    async def send(name: str) -> None:
        done.append((name, (sandbox.now - began).total_seconds()))
        raise RetryAfter(30) if (name, sandbox.now) == ("c", began) else ConnectionError()

    @app.task
    async def job(ctx: AsyncContext) -> None:
        attempts = {"a": 2, "b": 3, "c": 1}
        await asyncio.gather(
            *(ctx.step(Step(name, most), send, name) for name, most in attempts.items()),
            return_exceptions=True,
        )

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert handle.status() == "completed"
    assert sorted(done) == [("a", 0), ("a", 1), ("b", 0), ("b", 1), ("b", 5), ("c", 0), ("c", 30)]


@pytest.mark.parametrize("error", [RetryAfter(86_400), ConnectionError()])
def test_an_event_wins_against_a_step_that_waits_for_its_next_attempt(app, sandbox, error):
    async def call() -> None:
        raise error

    @app.task
    async def job(ctx: AsyncContext) -> list[str]:
        return await first_of(call=ctx.step("call", call), stop=ctx.wait_for_event("stop"))

    handle = job.spawn()
    sandbox.drain()
    app.emit("stop")
    assert handle.result() == ["stop"]


def test_steps_and_transactions_are_replayed_in_the_order_of_the_first_run(path, done):
    app = Dura(path)

    @app.task
    async def job(ctx: AsyncContext) -> None:
        calls = [
            ctx.step(f"s{n}", int, n) if n % 2 else ctx.transaction(f"t{n}", lambda tx, n: n, n)
            for n in range(20)
        ]
        done.append([await each for each in asyncio.as_completed(calls)])
        if ctx.attempt == 1:
            raise RetryAfter(0)

    with app.workers(1):
        job.spawn().result(60)
    assert done[0] == done[1]
    assert sorted(done[0]) == list(range(20))


def test_a_transaction_has_its_turn_even_if_its_thread_is_slow_after_the_commit(path, done):
    app, committed, seen = Dura(path), threading.Event(), threading.Event()

    class Slow:
        def stepping(self, ctx, step):
            yield
            if step.name == "transaction":
                committed.set()
                seen.wait(60)

    app.hook(Slow())

    def after_the_commit() -> str:
        committed.wait(60)
        return "step"

    @app.task
    async def job(ctx: AsyncContext) -> None:
        calls = [ctx.transaction("transaction", lambda tx: "transaction"), ctx.step("step", after_the_commit)]
        for each in asyncio.as_completed(calls):
            done.append(await each)
            seen.set()

    with app.workers(1):
        job.spawn().result(60)
    assert done == ["transaction", "step"]


def test_a_run_stays_at_short_waits_unless_its_queue_is_limited(path):
    app, runs = Dura(path), Counter()
    app.queue("narrow", concurrency=1)

    @app.task
    async def job(ctx: AsyncContext, queue: str) -> None:
        runs[queue] += 1
        for turn in range(5):
            await ctx.sleep(f"pause {turn}", 0.001)

    with app.workers(1):
        for queue in ("default", "narrow"):
            job.options(queue=queue).spawn(queue).result(60)
    assert runs == {"default": 1, "narrow": 6}


@pytest.mark.parametrize("undoes", [True, False])
def test_a_thread_that_finishes_in_a_failing_task_group_is_undone_or_kept(app, sandbox, done, undoes):
    began, failed = threading.Event(), threading.Event()

    def charge() -> None:
        began.set()
        assert failed.wait(60)
        done.append("charge")

    async def pay(ctx):
        await ctx.step("charge", charge)
        if undoes:
            ctx.on_failure("refund", done.append, "refund")

    @app.task
    async def job(ctx: AsyncContext) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(pay(ctx))
            await ctx.step("book", began.wait, 60)
            failed.set()
            if ctx.attempt == 1:
                raise GiveUp("full")

    handle = job.spawn()
    sandbox.drain()
    assert handle.status() == "failed"
    if not undoes:
        app.engine.requeue_task(handle.task_id)
        assert handle.result() is None
    assert done == ["charge"] + ["refund"] * undoes


def test_a_branch_that_awaits_a_thread_is_neither_parked_nor_overtaken(app, sandbox, done):
    async def pay(ctx):
        await asyncio.to_thread(int)
        await ctx.step("charge", done.append, "charge")
        await asyncio.to_thread(int)
        ctx.on_failure("refund", done.append, "refund")

    @app.task
    async def job(ctx: AsyncContext) -> None:
        await asyncio.gather(pay(ctx), ctx.wait_for_event("never"))

    handle = job.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["charge", "refund"])


def test_a_stop_does_not_park_a_task_whose_branch_awaits_a_thread(real, done, monkeypatch):
    monkeypatch.setattr("dura.app.execution.aio.timers._REQUEST_SECONDS", 600)  # For a slow machine.
    began, may_return = threading.Event(), threading.Event()

    def look_up():
        began.set()
        may_return.wait(60)

    def return_after_the_run():
        wait_until(lambda: handle.status() != "running")
        may_return.set()

    @real.task
    async def job(ctx: AsyncContext) -> None:
        recall = asyncio.create_task(ctx.wait_for_event("recall"))
        await asyncio.to_thread(look_up)
        await ctx.step("ship", done.append, "ship")
        recall.cancel()

    handle = job.spawn()
    with real.workers(1):
        assert began.wait(60)
        (watcher := threading.Thread(target=return_after_the_run)).start()
    watcher.join()
    assert (handle.status(), done) == ("pending", [])
    with real.workers(1):
        handle.result(60)
    assert done == ["ship"]


def test_the_replay_check_lets_a_branch_cancel_its_child_beside_a_wait(app, sandbox):
    child = app.task(name="child")(lambda: 2)

    @app.task
    async def job(ctx: AsyncContext) -> None:
        recall = asyncio.create_task(ctx.wait_for_event("recall"))
        handle = await child.aspawn()
        await handle.aresult()
        await handle.astatus()
        await handle.acancel()
        recall.cancel()

    assert sandbox.check_replay(job).status() == "completed"


def test_a_timeout_of_anyio_is_recorded_too(app, sandbox, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        with pytest.raises(TimeoutError), anyio.fail_after(3600):
            await ctx.wait_for_event("paid")
        done.append(True)
        await ctx.sleep("later", 60)

    job.spawn()
    sandbox.advance(3600)
    app.emit("paid")
    sandbox.advance(60)
    assert done == [True, True]


def test_several_steps_that_have_timed_out_all_run_again(app, sandbox):
    @app.task(attempts=2)
    async def job(ctx: AsyncContext) -> None:
        takes, may_take = (60, 0.01) if ctx.attempt == 1 else (0, 60)
        try:
            await asyncio.gather(
                *(asyncio.wait_for(ctx.step(name, asyncio.sleep, takes), may_take) for name in "abc")
            )
        except TimeoutError as error:
            raise ConnectionError from error

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert handle.result() is None


def test_eager_tasks_get_their_outcomes_one_at_a_time_too(app, sandbox, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        done.append(await first_of(a=ctx.step("a", asyncio.sleep, 0), b=ctx.step("b", asyncio.sleep, 0)))
        await ctx.sleep("later", 60)

    job.spawn()
    sandbox.advance(60)
    assert done == [["a"], ["a"]]


@pytest.fixture
def left(sandbox):
    """Returns the seconds until a fixed end, which is an hour after the start of the test."""
    end = sandbox.now + timedelta(hours=1)
    return lambda: (end - sandbox.now).total_seconds()


def test_a_timeout_that_was_met_stays_met_in_a_replay_after_its_end(app, sandbox, done, left):
    @app.task(attempts=1)
    async def job(ctx: AsyncContext) -> None:
        async with asyncio.timeout(left()):
            await ctx.step("reserve", done.append, "reserve")
            await ctx.step("charge", done.append, "charge")
        await ctx.sleep("pack", "2h")
        await ctx.step("ship", done.append, "ship")

    handle = job.spawn()
    sandbox.advance(hours=3)
    assert (handle.status(), done) == ("completed", ["reserve", "charge", "ship"])


@pytest.mark.parametrize("minutes", [59, 61])
def test_an_event_before_a_fixed_end_counts_although_no_worker_looked(app, sandbox, done, left, minutes):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        try:
            done.append(await with_timeout(ctx.wait_for_event("paid"), left()))
        except TimeoutError:
            done.append("late")
        await ctx.sleep("later", 60)

    job.spawn()
    sandbox.drain()
    sandbox.now += timedelta(minutes=minutes)
    app.emit("paid", "paid")
    sandbox.now += timedelta(hours=1)
    sandbox.advance(hours=1)
    assert done == ["paid" if minutes < 60 else "late"] * 2


def test_an_inner_timeout_fires_again_inside_one_that_is_overdue_in_a_replay(
    app, sandbox, done, left, caplog
):
    @app.task(attempts=1)
    async def job(ctx: AsyncContext) -> None:
        async with asyncio.timeout(left()):
            with suppress(TimeoutError):
                await with_timeout(ctx.wait_for_event("coupon"), 60)
            await ctx.step("charge", done.append, "charge")
        await ctx.sleep("pack", "2h")

    handle = job.spawn()
    sandbox.advance(hours=3)
    assert (handle.status(), done) == ("completed", ["charge"])
    assert "did not reach" not in caplog.text


@pytest.mark.parametrize("waits", [False, True])
def test_no_step_begins_inside_an_overdue_timeout(app, sandbox, done, left, caplog, waits):
    @app.task(attempts=1)
    async def job(ctx: AsyncContext) -> None:
        try:
            async with asyncio.timeout(left() if waits else 0):
                if waits:
                    await ctx.wait_for_event("agreed")
                await ctx.step("charge", done.append, "charge")
        except TimeoutError:
            await ctx.step("apologize", done.append, "apologize")
        await ctx.sleep("later", "3h")

    handle = job.spawn()
    sandbox.drain()
    app.emit("agreed")
    sandbox.now += timedelta(hours=2)
    sandbox.advance(hours=4)
    assert (handle.status(), done) == ("completed", ["apologize"])
    assert "did not reach" not in caplog.text
