"""What a run needs is recorded: no name or value of the application changes its meaning, and deploys lose nothing."""

from contextlib import suppress

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, GiveUp, RetryAfter, Step, TaskFailed
from dura.store.claim_state.held_claim import current
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of


@pytest.mark.parametrize(
    "value",
    [
        {"failed": ["bob"]},
        {"state": "failed", "value": 1},
        {"dura.failed": {"type": "A", "message": "b", "attempts": 1}},
    ],
)
def test_a_result_that_looks_like_a_failure_is_returned_and_survives_a_requeue(app, sandbox, done, value):
    @app.task
    def job(ctx: Context) -> dict:
        result = ctx.step("result of mailing", lambda: done.append("sent") or value)
        if ctx.attempt == 1:
            raise GiveUp("closed")
        return result

    handle = job.spawn()
    sandbox.drain()
    app.engine.requeue_task(handle.task_id)
    assert (handle.result(), done) == (value, ["sent"])


def test_a_key_does_not_make_a_task_a_scheduled_one(app):
    @app.task
    def job(ctx: Context) -> bool:
        return ctx.scheduled_for is None

    assert job.options(key="schedule:room@2027-01-05T00:00:00+00:00").spawn().result()


@pytest.mark.parametrize("name", ["dura.awaited", "dura.limit"])
def test_the_names_of_the_engines_own_waits_are_refused(app, name):
    @app.task
    def job(ctx: Context) -> None:
        ctx.sleep(name, 1)

    with pytest.raises(TaskFailed, match="reserved"):
        job.spawn().result()


def test_retry_after_is_no_failure_and_an_operator_can_cut_it_short(app, sandbox):
    @app.task
    def job(ctx: Context) -> int:
        def call() -> int:
            if ctx.attempt == 1:
                raise RetryAfter(3600)
            return ctx.attempt

        return ctx.step("call", call)

    handle = job.spawn()
    sandbox.advance(minutes=59)
    assert (handle.status(), app.engine.recent_failures()) == ("sleeping", [])
    app.engine.wake_task(handle.task_id)
    assert handle.result() == 2


def test_keys_differ_between_steps_rounds_and_tasks(app, sandbox, done):
    @app.task
    def job(ctx: Context, rounds: int) -> None:
        for scope in (ctx, ctx.scope("item")):
            done.append(scope.step("charge", ctx.step_key))
            assert done[-1] == scope.step_key("charge")
        if rounds > 1:
            ctx.restart(rounds - 1)

    assert [job.spawn(2).result() for _ in "12"] == [None] * 2
    assert len(set(done)) == 8


def test_a_key_survives_attempts_a_requeue_and_a_renaming_and_reaches_the_undo_step(app, sandbox, done):
    step = Step("charge", attempts=2)

    def charge(key: str) -> None:
        done.append(key)
        if step.was is None:
            raise ConnectionError

    @app.task
    def job(ctx: Context) -> None:
        ctx.step(step, charge, ctx.step_key(step))
        ctx.on_failure("refund", done.append, ctx.step_key(step.name))
        ctx.wait_for_event("never")

    handle = job.spawn()
    sandbox.advance(minutes=1)
    step = Step("pay", was="charge")
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    step = Step("pay")
    handle.cancel()
    sandbox.drain()
    assert done == [done[0]] * 4


def test_a_key_by_the_new_name_alone_never_reaches_a_renamed_step(app, sandbox, done):
    @app.task
    def job(ctx: Context) -> None:
        ctx.step(Step("pay", was="charge"), done.append, ctx.step_key("pay"))

    handle = job.spawn()
    sandbox.drain()
    assert (handle.status(), done) == ("sleeping", [])


@pytest.fixture(params=["ordinary", "async"])
def deploy(request, app, done):
    """Spawns a task whose calls are those of a generator. Later calls only replace that."""
    code = []

    def ordinary(ctx: Context) -> None:
        calls, result = code[-1](ctx), None
        with suppress(StopIteration):
            while True:
                result = calls.send(result)

    async def awaiting(ctx: AsyncContext) -> None:
        calls, result = code[-1](ctx), None
        with suppress(StopIteration):
            while True:
                result = await calls.send(result)

    handle = app.task(ordinary if request.param == "ordinary" else awaiting).spawn()
    return lambda version: code.append(version) or handle


def test_old_code_finds_a_step_that_new_code_has_renamed(deploy, sandbox, done):
    step = Step("pay", was="charge")

    def order(ctx):
        yield ctx.step(step, done.append, "charge")
        yield ctx.sleep("pause", 1)

    handle = deploy(order)
    sandbox.drain()
    step = "charge"
    sandbox.advance(seconds=1)
    assert (handle.status(), done) == ("completed", ["charge"])


def test_a_renamed_question_can_be_answered_without_its_name(deploy, app, sandbox):
    name = "ship"

    def order(ctx):
        yield ctx.ask(name, "Ship?")

    handle = deploy(order)
    for name in ("ship", "approve"):  # noqa: B007
        sandbox.drain()
        app.answer(handle, True)
    assert handle.result() is None


def version(done, *parts):
    def order(ctx):
        for part in parts:
            if part.startswith("un"):
                yield ctx.on_failure(part, done.append, part)
            elif part == "ask":
                if not (yield ctx.ask("ask", "Ship?")):
                    raise GiveUp("no")
            elif part == "pause":
                yield ctx.sleep("pause", 60)
            elif part.startswith("if "):
                if (yield ctx.step(Step(part, new=True), done.append, part)):
                    return
            else:
                yield ctx.step(part, done.append, part)

    return order


@pytest.mark.parametrize(
    "later",
    [
        "weigh pay unpay pack ask ship",
        "weigh unweigh pay unpay pack ask ship",
        "pay weigh unweigh unpay pack ask ship",
        "pause pack pay unpay ask ship",
        "pay unpay ask ship unship",
    ],
)
def test_after_a_deploy_a_cancelled_task_pays_what_it_owes_and_does_nothing_else(
    deploy, sandbox, done, later
):
    handle = deploy(version(done, "pay", "unpay", "pack", "ask", "ship"))
    sandbox.drain()
    deploy(version(done, *later.split()))
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["pay", "pack", "unpay"])


@pytest.mark.combining(3)
@pytest.mark.parametrize("removed", ["pack", "pause"])
@pytest.mark.parametrize("error", [OSError(), RetryAfter(3600)], ids=["retry", "pause"])
@pytest.mark.parametrize("in_step", [True, False])
def test_a_retried_task_without_undo_steps_is_cancelled_after_its_last_call_was_removed(
    deploy, sandbox, done, removed, error, in_step
):
    def fail():
        raise error

    def failing(*parts):
        def order(ctx):
            yield from version(done, *parts)(ctx)
            yield ctx.step("ship", fail) if in_step else fail()

        return order

    handle = deploy(failing("pay", removed))
    sandbox.advance(seconds=61)
    deploy(failing("pay"))
    handle.cancel()
    sandbox.advance(hours=1)
    assert handle.status() == "cancelled"


@both_kinds
def test_a_drained_task_without_undo_steps_is_cancelled_after_its_last_step_was_removed(path, done, kind):
    app, deployed = Dura(path), False

    def log() -> None:
        done.append("log")
        wait_until(current.get().pool.is_stopping)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        if not deployed:
            await ctx.step("log", log)
        await ctx.step("ship", done.append, "ship")

    handle = job.spawn()
    with app.workers(1, grace=60):
        wait_until(lambda: done)
    deployed = True
    handle.cancel()
    with app.workers(1), suppress(TaskFailed):
        handle.result(60)
    assert (handle.status(), done) == ("cancelled", ["log"])


def test_a_requeue_runs_the_inserted_step_that_undoing_needs(deploy, app, sandbox, done):
    handle = deploy(version(done, "pay", "unpay", "ask", "ship"))
    sandbox.drain()
    deploy(version(done, "if free", "pay", "unpay", "ask", "ship"))
    handle.cancel()
    sandbox.advance(hours=1)
    with pytest.raises(EventTimeout, match="runs the new step 'if free'"):
        handle.result()
    assert done == ["pay"]
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["pay", "if free", "unpay"])


def test_an_owed_undo_step_that_was_removed_with_its_step_is_named(deploy, app, sandbox, done):
    handle = deploy(first := version(done, "pay", "unpay", "pack", "ask"))
    sandbox.drain()
    deploy(version(done, "pack", "ask"))
    handle.cancel()
    sandbox.advance(hours=1)
    with pytest.raises(EventTimeout, match=r"undo step 'unpay'.\s+Correct the function"):
        handle.result()
    deploy(first)
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["pay", "pack", "unpay"])


def test_a_branch_on_a_skipped_step_does_not_drop_a_refund(deploy, app, sandbox, done):
    def checked(ctx):
        yield ctx.step("pay", done.append, "pay")
        if (yield ctx.step("fraud", done.append, "fraud")) is None:
            yield from version(done, "unpay", "ask")(ctx)

    handle = deploy(version(done, "pay", "unpay", "ask"))
    sandbox.drain()
    deploy(checked)
    handle.cancel()
    sandbox.advance(hours=1)
    with pytest.raises(EventTimeout, match="undo step 'unpay'"):
        handle.result()
