"""Every failed call of a step is recorded, and is in the details of its task."""

import asyncio
import json
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from datetime import timedelta
from subprocess import CalledProcessError

import pytest

from app.steps.attempts import killed_call
from dura import (
    AsyncContext,
    Context,
    Dura,
    GiveUp,
    Monitor,
    RetryAfter,
    RetryStrategy,
    Step,
    StepFailed,
    StoreError,
    TaskFailed,
)
from dura.monitor.format.json_output import document
from dura.records import Want
from dura.redaction import MARK, Redaction
from dura.store.steps import step_attempts
from dura.store.steps.step_attempts import MAX_CALLS_PER_STEP, MAX_CALLS_PER_TASK, Failure
from support.processes import forked
from support.scenarios import stalled
from support.scenarios.kinds import both_kinds, task_of
from support.scenarios.stalled import throw
from support.stores.stores import dump, rows

AT_ONCE = RetryStrategy(kind="fixed", base_seconds=0)


def detail_of(engine, task_id, **options):
    with Monitor(engine.db_path, **options) as monitor:
        return monitor.snapshot(Want(task_id=task_id)).task


def calls_of(engine, task_id):
    return [(call.step_name, call.number, call.message) for call in detail_of(engine, task_id).failed_calls]


def raising(*errors):
    """A function that raises these errors, one in each call, and then returns."""
    left = list(errors)

    def call(*_):
        if left:
            raise left.pop(0)

    return call


@pytest.fixture
def finish(engine, clock):
    """Runs a function as a task, through all its pauses. Returns the task's id and the application."""

    def finish(function):
        task_id, app = stalled.begin(engine, function)
        while engine.get_task(task_id).state == "sleeping":
            clock.advance(400)
            stalled.work(engine, app)
        return task_id, app

    return finish


@pytest.mark.parametrize("kind", ["ordinary", "threaded", "async"])
def test_each_call_has_its_times_its_error_and_its_run(engine, clock, finish, kind):
    began, fail = [], raising(OSError("down"), KeyError("id"))

    def fetch(card):
        began.append(clock())
        clock.advance(len(began))
        fail()

    async def fetch_async(card):
        fetch(card)

    card = "4111" + "2222"

    def ordinary(ctx: Context) -> None:
        ctx.step("fetch", fetch, card)

    async def awaiting(ctx: AsyncContext) -> None:
        await ctx.step("fetch", fetch_async if kind == "async" else fetch, card)

    detail = detail_of(engine, finish(ordinary if kind == "ordinary" else awaiting)[0])
    first, second = detail.failed_calls
    assert [(call.number, call.error_type, call.message) for call in (first, second)] == [
        (1, "OSError", "down"),
        (2, "KeyError", "'id'"),
    ]
    assert [first.began_at, second.began_at, detail.checkpoints[0].began_at] == began
    assert [(call.ended_at - call.began_at).total_seconds() for call in (first, second)] == [1, 2]
    assert [first.run_id, second.run_id] == [run.run_id for run in detail.attempts[:2]]
    assert "in fetch" in first.traceback
    assert card not in str(dump(engine.db_path))


@pytest.mark.parametrize("is_async", [False, True])
def test_steps_that_fail_side_by_side_keep_both_errors(engine, finish, is_async):
    both, steps = threading.Barrier(2), {name: raising(OSError(f"no {name}")) for name in ("seat", "room")}
    first_calls = set(steps)

    def book(name):
        if name in first_calls:
            first_calls.remove(name)
            both.wait(60)
        steps[name]()

    def ordinary(ctx: Context) -> None:
        with ThreadPoolExecutor(2) as pool:
            for each in [pool.submit(copy_context().run, ctx.step, name, book, name) for name in steps]:
                each.result()

    async def awaiting(ctx: AsyncContext) -> None:
        await asyncio.gather(*(ctx.step(name, book, name) for name in steps))

    task_id, _ = finish(awaiting if is_async else ordinary)
    assert engine.get_task(task_id).state == "completed"
    assert sorted(calls_of(engine, task_id)) == [("room", 1, "no room"), ("seat", 1, "no seat")]


@pytest.mark.parametrize("is_async", [False, True])
def test_the_last_call_is_recorded_although_the_function_catches_its_failure(engine, finish, is_async):
    step, fail = Step("pay", attempts=2), raising(OSError("first"), OSError("last"))

    def ordinary(ctx: Context) -> None:
        with suppress(StepFailed):
            ctx.step(step, fail)
        ctx.sleep("replay", 60)

    async def awaiting(ctx: AsyncContext) -> None:
        with suppress(StepFailed):
            await ctx.step(step, fail)
        await ctx.sleep("replay", 60)

    task_id, _ = finish(awaiting if is_async else ordinary)
    assert calls_of(engine, task_id) == [("pay", 1, "first"), ("pay", 2, "last")]


def test_a_transaction_that_is_rolled_back_keeps_its_failed_call(engine, finish):
    fail = raising(OSError("conflict"))

    def book(ctx: Context) -> None:
        ctx.transaction("save", fail)

    assert calls_of(engine, finish(book)[0]) == [("save", 1, "conflict")]


@pytest.mark.parametrize("kind", ["ordinary", "threaded", "async"])
def test_a_call_that_overruns_its_timeout_is_recorded_once(engine, kind):
    app, release, threads = Dura(engine.db_path), threading.Event(), []
    app.use(engine)
    step = Step("slow", attempts=1, timeout=0.05)

    def hang():
        threads.append(threading.current_thread())
        release.wait(60)
        raise OSError("too late")

    async def hang_async():
        await asyncio.Event().wait()

    def ordinary(ctx: Context) -> None:
        with suppress(StepFailed):
            ctx.step(step, hang)

    async def awaiting(ctx: AsyncContext) -> None:
        with suppress(StepFailed):
            await ctx.step(step, hang_async if kind == "async" else hang)

    handle = app.task(ordinary if kind == "ordinary" else awaiting).spawn()
    with app.workers(1):
        handle.result(60)
        release.set()
        for thread in threads:
            thread.join(60)
    assert [call.error_type for call in detail_of(engine, handle.task_id).failed_calls] == ["StepTimeout"]


def test_a_cancelled_call_is_recorded_only_if_it_raises_an_error_of_its_own(engine, finish):
    async def order(ctx: AsyncContext) -> None:
        begun = asyncio.Semaphore(0)

        async def wait(error):
            begun.release()
            try:
                await asyncio.Event().wait()
            finally:
                if error:
                    raise error

        calls = [
            asyncio.ensure_future(ctx.step(name, wait, error))
            for name, error in (("quiet", None), ("loud", OSError("cannot close")))
        ]
        await ctx.step("both have begun", both_acquired, begun)
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)

    async def both_acquired(semaphore):
        await semaphore.acquire()
        await semaphore.acquire()

    assert calls_of(engine, finish(order)[0]) == [("loud", 1, "cannot close")]


def test_a_failure_is_counted_although_the_time_cannot_be_read_at_first(engine, finish, monkeypatch):
    now, calls = engine.database.now, []
    outage = raising(StoreError("the server does not answer", path=engine.db_path))

    def pay():
        calls.append(1)
        monkeypatch.setattr(engine.database, "now", lambda: outage() or now())
        raise GiveUp("declined")

    def order(ctx: Context) -> None:
        ctx.step("pay", pay)

    assert (calls_of(engine, finish(order)[0]), calls) == ([("pay", 1, "declined")], [1])


def test_undo_steps_are_recorded_and_the_failure_that_they_follow_only_once(engine, finish):
    refund = raising(OSError("bank down"))

    def order(ctx: Context) -> None:
        ctx.on_failure("refund", refund)
        ctx.step("ship", throw, GiveUp("no address"))

    assert calls_of(engine, finish(order)[0]) == [("ship", 1, "no address"), ("refund", 1, "bank down")]


def test_a_pause_and_a_success_are_not_failed_calls(engine, finish):
    fetch = raising(RetryAfter(5), OSError("down"), RetryAfter(5))

    def sync(ctx: Context) -> None:
        ctx.step("list", int)
        ctx.step("fetch", fetch)

    assert calls_of(engine, finish(sync)[0]) == [("fetch", 1, "down")]


def test_a_step_keeps_its_first_call_and_its_latest_ones_and_displaces_no_other_step(engine, finish):
    rare, noisy = raising(OSError("rare")), raising(*(OSError(number) for number in range(1, 31)))

    def sync(ctx: Context) -> None:
        ctx.step("rare", rare)
        ctx.step(Step("noisy", attempts=100_000, retry=AT_ONCE), noisy)

    kept = [("noisy", number, str(number)) for number in (1, *range(32 - MAX_CALLS_PER_STEP, 31))]
    assert calls_of(engine, finish(sync)[0]) == [("rare", 1, "rare"), *kept]


def test_a_task_keeps_its_latest_calls_and_a_repeated_write_adds_none(engine):
    task, now = engine.spawn_task(name="job", params=None), engine.database.now()

    def record(tx):
        for number in range(MAX_CALLS_PER_TASK + 3):
            for _ in range(2):
                step_attempts.record_failure(
                    tx, task.task_id, task.run_id, Failure(str(number), 1, now, now, "{}")
                )

    engine.database.write(record)
    kept = rows(engine.db_path, "SELECT step_name FROM dura_failed_calls ORDER BY position")
    assert kept == [(str(number + 3),) for number in range(MAX_CALLS_PER_TASK)]


def test_any_error_can_be_stored_is_bounded_and_is_shown_without_secrets(engine, finish):
    fail = raising(OSError("password=hunter" + "2 \0 \ud800 " + "x" * 1_000_000))

    def log_in(ctx: Context) -> None:
        ctx.step("log in", fail)

    detail = detail_of(engine, finish(log_in)[0], redaction=Redaction())
    [call] = document(detail)["failed_calls"]
    assert call["message"].startswith(f"password={MARK}")
    assert "hunter2" not in json.dumps(call)
    assert len(call["message"]) + len(call["traceback"]) < 11_000


def test_a_requeue_keeps_the_calls_and_cleanup_removes_them(engine, clock, finish):
    fail = raising(GiveUp("no address"), OSError("down"))

    def ship(ctx: Context) -> None:
        ctx.step(Step("ship", retry=AT_ONCE), fail)

    task_id, app = finish(ship)
    engine.requeue_task(task_id, keep_checkpoints=False)
    stalled.work(engine, app)
    assert engine.get_task(task_id).state == "completed"
    assert calls_of(engine, task_id) == [("ship", 1, "no address"), ("ship", 1, "down")]
    clock.advance(3600)
    engine.cleanup(timedelta(seconds=1))
    assert rows(engine.db_path, "SELECT 1 FROM dura_failed_calls") == []


def test_the_calls_of_a_renamed_step_are_under_its_new_name(engine, clock):
    steps, fail = [Step("pay")], raising(OSError("old"), OSError("new"))

    def order(ctx: Context) -> None:
        ctx.step(steps[-1], fail)

    task_id, app = stalled.begin(engine, order)
    steps.append(Step("charge", was="pay", retry=AT_ONCE))
    clock.advance(400)
    stalled.work(engine, app)
    assert calls_of(engine, task_id) == [("charge", 1, "old"), ("charge", 2, "new")]


@pytest.mark.parametrize("rounds", [3, 30])
def test_a_restart_begins_a_round_without_the_earlier_calls(engine, finish, rounds):
    fetch = {number: raising(OSError(f"in round {number}")) for number in (2, rounds)}

    def poll(ctx: Context, number: int = 1) -> None:
        ctx.step("fetch", fetch.get(number, int))
        if number < rounds:
            ctx.restart(number + 1)

    task_id, _ = finish(poll)
    runs = [(run.round, run.attempt_in_round, run.state) for run in detail_of(engine, task_id).attempts]
    assert [run for run in runs if run[2] == "failed"] == [(2, 1, "failed"), (rounds, 1, "failed")]
    assert runs[-1] == (rounds, 2, "completed")
    assert runs[-3][0] == rounds - 1
    assert calls_of(engine, task_id) == [("fetch", 1, f"in round {rounds}")]


@pytest.mark.crash
def test_a_call_outlives_a_worker_that_is_killed_before_its_run_ends(engine, clock):
    command = [sys.executable, killed_call.__file__, engine.db_path, clock().isoformat()]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    assert abs(forked.run(command, env=environment, check=False, timeout=120).returncode) == 9
    [(task_id,)] = rows(engine.db_path, "SELECT task_id FROM tasks")
    assert calls_of(engine, task_id) == [("pay", 1, "refused in __main__")]
    app = Dura(engine.db_path)
    app.use(engine)
    app.task(queue=stalled.QUEUE)(killed_call.order)
    for _ in range(2):
        clock.advance(3600)
        stalled.work(engine, app)
    assert engine.get_task(task_id).state == "completed"
    assert calls_of(engine, task_id)[1:] == [("pay", 2, "refused in app.steps.attempts.killed_call")]


@both_kinds
@pytest.mark.parametrize("reacts", [False, True])
def test_a_parent_fails_with_a_child_that_has_hidden_the_failure_of_a_step(app, sandbox, done, kind, reacts):
    """The stored error has a `StepFailed` without attributes as its context."""

    @app.task(attempts=1)
    def pay(ctx: Context) -> None:
        try:
            ctx.step(Step("charge", attempts=1), int, "secret")
        except StepFailed:
            raise LookupError("declined") from None

    @task_of(app, kind, attempts=1)
    async def order(ctx: AsyncContext) -> None:
        child = await ctx.spawn(pay)
        try:
            await ctx.gather(child)
        except TaskFailed as failure:
            if not reacts:
                raise
            declined = failure.__cause__
        try:
            raise declined
        finally:
            await ctx.step("apologise", done.append, "sorry")

    handle = order.spawn()
    sandbox.advance(seconds=1)
    assert (handle.status(), done) == ("failed", ["sorry"] * reacts)
    assert handle.info().failure_reason["type"] == ("LookupError" if reacts else "TaskFailed")


@pytest.mark.parametrize(
    "hidden", [ExceptionGroup("all", [OSError()]), CalledProcessError(1, "convert")], ids=["group", "program"]
)
@pytest.mark.parametrize("wraps", [False, True])
def test_a_parent_fails_whatever_error_its_child_has_hidden(real, hidden, wraps):
    @real.task(attempts=1)
    def convert() -> None:
        try:
            raise hidden
        except type(hidden):
            raise LookupError("not a picture") from None

    @real.task(attempts=1)
    def upload(ctx: Context) -> None:
        try:
            convert.spawn().result()
        except TaskFailed as failure:
            if wraps:
                raise RuntimeError("refused") from failure
            raise

    with real.workers(1), pytest.raises(TaskFailed) as caught:
        upload.spawn().result(60)
    assert caught.value.kind == ("RuntimeError" if wraps else "TaskFailed")
