"""Runs are isolated, are handed back between steps when their pool drains, and end at their deadlines."""

import asyncio
import threading
from contextlib import suppress
from contextvars import ContextVar
from types import SimpleNamespace

import pytest

from dura import AsyncContext, Context, Step, StepFailed, StoreBusy, TaskFailed
from dura.app.execution.failures import timeouts
from dura.app.execution.failures.undo_steps import Undoing
from dura.app.execution.steps import abandoned_calls
from dura.store.claim_state.held_claim import current
from dura.store.claims import settle_and_claim
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of

pytestmark = pytest.mark.borrowed


@pytest.fixture
def release():
    """Ends the threads that hang."""
    before = set(threading.enumerate())
    yield (event := threading.Event())
    event.set()
    for thread in set(threading.enumerate()) - before:
        if thread.name.startswith(("dura-worker", "dura-step", "dura-deadline")):
            thread.join(60)


def test_no_task_sees_the_context_variables_of_another(real):
    tenant = ContextVar("tenant", default="nobody")

    @real.task
    def ordinary() -> str:
        return (tenant.get(), tenant.set("acme"))[0]

    @real.task
    async def awaiting() -> str:
        return ordinary()

    with real.workers(1):
        assert [task.spawn().result(60) for task in (ordinary, awaiting) * 2] == ["nobody"] * 4


@both_kinds
def test_a_draining_pool_finishes_the_step_in_hand_and_begins_no_other(real, done, kind):
    def first() -> None:
        done.append("first")
        wait_until(current.get().pool.is_stopping)

    @task_of(real, kind)
    async def job(ctx: AsyncContext) -> int:
        await ctx.step("first", first)
        await ctx.step("second", done.append, "second")
        return ctx.attempt

    handle = job.spawn()
    with real.workers(1, grace=60):
        wait_until(lambda: done)
    assert (handle.status(), done) == ("pending", ["first"])
    with real.workers(1):
        assert (handle.result(60), done) == (1, ["first", "second"])


@pytest.mark.parametrize(
    "kind", ["plain", "async plain", "async step", "between steps", "async between steps"]
)
def test_a_deadline_ends_a_task_that_hangs(real, clock, done, release, kind):
    def plain() -> None:
        done.append("hangs")
        release.wait(100)

    async def async_plain() -> None:
        done.append("hangs")
        await asyncio.Event().wait()

    def between_steps(ctx: Context) -> None:
        ctx.step("charge", int)
        ctx.on_failure("refund", done.append, "refund")
        plain()

    async def awaiting(ctx: AsyncContext) -> None:
        await ctx.step("charge", int)
        ctx.on_failure("refund", done.append, "refund")
        await (ctx.step("hang", async_plain) if kind == "async step" else async_plain())

    function = {"plain": plain, "async plain": async_plain, "between steps": between_steps}.get(
        kind, awaiting
    )
    handle, other = real.task(deadline=30)(function).spawn(), real.task(name="other")(lambda: 1)
    with real.workers(1):
        wait_until(lambda: done)
        clock.advance(30)
        with pytest.raises(TaskFailed, match="DeadlineExceeded"):
            handle.result(60)
        assert other.spawn().result(60) == 1
    assert done == ["hangs"] + ["refund"] * ("plain" not in kind)


@both_kinds
@pytest.mark.parametrize(
    ("limit", "then"), [("deadline", "returns"), ("timeout", "returns"), ("deadline", "requeue")]
)
def test_an_undo_never_overtakes_a_thread_by_itself(real, clock, done, release, kind, limit, then):
    step = Step("charge", attempts=1, timeout=0.01 if limit == "timeout" else None)

    def charge() -> None:
        done.append("begins")
        release.wait(100)
        done.append("charged")

    @task_of(real, kind, deadline=30, ask_before_undo=False)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", done.append, "refund")
        await ctx.step(step, charge)
        ctx.on_failure("apology", done.append, "apology")

    handle = job.spawn()
    with real.workers(1):
        wait_until(lambda: done)
        clock.advance(30 * (limit == "deadline"))
        wait_until(lambda: handle.status() == "sleeping")
        clock.advance(10)
        with pytest.raises(TaskFailed, match="'charge' is still running, so its outcome is unknown"):
            handle.result(60)
        reason = handle.info().failure_reason
        assert (reason["type"], reason["step"], reason["unknown"]) == ("UndoFailed", "charge", ["charge"])
        assert done == ["begins"]
        if then == "returns":
            release.set()
        else:
            real.engine.requeue_task(handle.task_id)
        wait_until(lambda: "refund" in done and handle.status() == "failed")
    late = ["charged"] + ["apology"] * (limit == "deadline")
    assert done == ["begins", *late * (then == "returns"), "refund"]


def test_the_thread_that_ends_a_late_run_cannot_keep_the_process_alive(
    real, clock, done, release, monkeypatch
):
    end_hung_run = timeouts.end_hung_run

    def watched(*args):
        thread = threading.current_thread()
        done.append((thread.name, thread.daemon))
        end_hung_run(*args)

    @real.task(deadline=30)
    def hanging() -> None:
        done.append("hangs")
        release.wait(100)

    monkeypatch.setattr(timeouts, "end_hung_run", watched)
    handle = hanging.spawn()
    with real.workers(1):
        wait_until(lambda: done)
        clock.advance(30)
        wait_until(lambda: handle.status() == "failed")
    assert done == ["hangs", ("dura-deadline", True)]


def test_a_timed_out_run_is_settled_when_the_store_is_free_again(real, release, monkeypatch):
    settle, tries = settle_and_claim.settle, []

    def settle_at_a_lock(database, settlement):
        tries.append(settlement)
        if len(tries) == 1:
            raise StoreBusy("locked")
        return settle(database, settlement)

    monkeypatch.setattr(settle_and_claim, "settle", settle_at_a_lock)

    @real.task
    def job(ctx: Context) -> None:
        ctx.step(Step("hang", attempts=1, timeout=0.01), release.wait)

    # The clock stands still, so no lease runs out.
    with real.workers(1), pytest.raises(TaskFailed, match="StepTimeout"):
        job.spawn().result(60)
    assert tries[0] is tries[1]


@pytest.mark.parametrize("is_async", [False, True])
def test_the_step_of_on_exit_waits_for_a_step_that_has_timed_out(real, release, done, monkeypatch, is_async):
    look, step = abandoned_calls.abandoned_steps, Step("use", attempts=1, timeout=0.01)

    def release_at_the_first_look(run):
        found = look(run)
        release.set()
        return found

    monkeypatch.setattr(abandoned_calls, "abandoned_steps", release_at_the_first_look)
    monkeypatch.setattr("dura.app.execution.steps.abandoned_calls.ABANDONED_SECONDS", 60)

    def use() -> None:
        release.wait()
        done.append("use")

    def ordinary(ctx: Context) -> None:
        with suppress(StepFailed), ctx.on_exit("stop", done.append, "stop"):
            ctx.step(step, use)

    async def awaiting(ctx: AsyncContext) -> None:
        with suppress(StepFailed):
            async with ctx.on_exit("stop", done.append, "stop"):
                await ctx.step(step, use)

    job = real.task(awaiting if is_async else ordinary)
    with real.workers(1):
        job.spawn().result(60)
    assert done == ["use", "stop"]


@pytest.mark.parametrize("undoes", [False, True])
def test_ended_is_called_although_the_pool_interrupts_a_run_that_has_just_ended_its_task(
    real, clock, done, monkeypatch, undoes
):
    end, begun = Undoing.end, threading.Event()

    def end_and_wait_for_the_interruption(undoing):
        end(undoing)
        wait_until(undoing._run.claim.handler.driver.task.cancelling)
        done.append("interrupted")

    monkeypatch.setattr(Undoing, "end", end_and_wait_for_the_interruption)
    real.hook(SimpleNamespace(ended=lambda ctx, info, error: done.append(info.state)))

    async def hang() -> None:
        begun.set()
        await asyncio.Event().wait()

    @real.task(deadline=5)
    async def job(ctx: AsyncContext) -> None:
        if undoes:
            ctx.on_failure("refund", int)
        await ctx.step("call", hang)

    job.spawn()
    with real.workers(1, grace=60):
        wait_until(begun.is_set)
        clock.advance(5)
        wait_until(lambda: done)
    assert done == ["interrupted", "failed"]
