"""Between steps, a write to the store happens once, answers the same in every run, and never because the run is parked."""

from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

from app.stored import stored
from dura import ActionRefused, AlreadyAnswered, AsyncContext, Context, TaskNotFound
from support.scenarios.kinds import both_kinds, task_of


def events(app):
    return sorted(
        name for (name,) in stored(app, "SELECT event_name FROM events") if not name.startswith("dura.")
    )


@pytest.fixture
def asking(app):
    @app.task
    def asking(ctx: Context) -> bool:
        return ctx.ask("ok", "Ship it?")

    return asking


@both_kinds
def test_each_replay_gets_the_answers_of_the_first_run(sandbox, app, done, kind):
    digest = app.task(name="digest")(lambda: None)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        app.add_schedule("digest", "1d", digest)
        answers = [app.emit("sold"), app.emit("sold"), app.emit("x" * 1000), app.remove_schedule("digest")]
        with app.transaction() as tx:
            answers.append(tx.emit("paid"))
        done.append(answers)
        await ctx.sleep("rest", 60)

    job.spawn()
    sandbox.advance(hours=1)
    assert done == [[True, False, True, True, True]] * 2


@both_kinds
def test_a_replay_does_not_take_back_what_others_have_done_since(sandbox, app, kind):
    other = app.task(name="other")(lambda: None).options(delay="1h")
    victim = other.spawn()

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        app.add_schedule("digest", "1d", other)
        victim.cancel()
        await ctx.sleep("rest", 60)

    job.spawn()
    sandbox.drain()
    assert app.remove_schedule("digest")
    app.engine.requeue_task(victim.task_id)
    sandbox.advance(hours=2)
    assert (app.added_schedule("digest"), victim.status()) == (None, "completed")


def test_a_write_is_known_by_its_target_wherever_a_deploy_moves_it(sandbox, app, done):
    names = ["a"]

    @app.task
    def job(ctx: Context) -> None:
        done[:] = [app.emit(name) for name in names]
        ctx.sleep("rest", 60)

    app.emit("b")
    job.spawn()
    sandbox.drain()
    names[:0] = ["b", "c"]
    sandbox.advance(hours=1)
    assert done == [False, True, True]


@both_kinds
@pytest.mark.parametrize("end", ["sleep", "cancel", "restart"])
def test_finally_writes_when_it_is_left_for_good_and_not_when_the_run_is_parked(sandbox, app, kind, end):
    @task_of(app, kind)
    async def job(ctx: AsyncContext, is_first: bool) -> None:
        if is_first:
            try:
                await ctx.sleep("bids", 60)
                if end == "restart":
                    await ctx.restart(False)
            finally:
                app.emit("closed")

    handle = job.spawn(True)
    sandbox.drain()
    assert events(app) == []
    if end == "cancel":
        handle.cancel()
    sandbox.advance(hours=1)
    assert events(app) == ["closed"]


def test_a_parent_does_not_cancel_the_child_that_it_waits_for(sandbox, app):
    child = app.task(name="child")(lambda: 1).options(delay=60)

    @app.task
    async def job(ctx: AsyncContext) -> int:
        handle = await child.aspawn()
        try:
            return await handle.aresult()
        finally:
            await handle.acancel()

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert handle.result() == 1


@both_kinds
def test_a_refusal_that_the_function_has_caught_is_raised_in_each_replay(sandbox, app, done, kind, asking):
    first, second = asking.spawn(), asking.options(delay=30).spawn()
    sandbox.drain()
    app.answer(first, True, by="ada")

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        with pytest.raises(AlreadyAnswered) as answered:
            app.answer(first, False)
        with pytest.raises(ActionRefused):
            app.answer(second, False)
        with pytest.raises(TaskNotFound):
            asking.handle("nobody").cancel()
        done.append(answered.value.by)
        await ctx.sleep("rest", 60)

    job.spawn()
    sandbox.advance(hours=1)
    assert (done, second.status()) == (["ada", "ada"], "sleeping")


def test_a_refusal_that_fails_the_attempt_is_asked_again(sandbox, app, asking):
    asked = asking.options(delay=3).spawn()

    @app.task
    def job(ctx: Context) -> None:
        app.answer(asked, True)
        ctx.sleep("rest", 60)

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), asked.result()) == ("completed", True)


def test_a_write_that_is_rolled_back_is_made_again(sandbox, app):
    @app.task
    def job(ctx: Context) -> None:
        with app.transaction() as tx:
            tx.emit("paid")
            if ctx.attempt == 1:
                raise OSError

    job.spawn()
    sandbox.advance(hours=1)
    assert events(app) == ["paid"]


def test_steps_hooks_and_plain_tasks_write_each_time(sandbox, app, done):
    @contextmanager
    def running(ctx):
        with suppress(BaseException):
            yield
        done.append(("hook", app.emit("left")))

    app.hook(SimpleNamespace(running=running))

    def emit() -> None:
        done.append(("step", app.emit("sold")))
        if done[-1][1]:
            raise OSError

    @app.task
    def job(ctx: Context) -> None:
        ctx.step("emit", emit)

    job.spawn()
    sandbox.advance(hours=1)
    assert done == [("step", True), ("hook", True), ("step", False), ("hook", False)]


def test_a_block_commits_no_second_child_when_a_replay_has_other_arguments(sandbox, app, done):
    amounts = [100]

    @app.task
    def pay(amount: int) -> None:
        done.append(amount)

    @app.task
    def order(ctx: Context) -> None:
        with app.transaction() as tx:
            tx.spawn(pay, amounts[-1])
        ctx.sleep("nap", 60)

    handle = order.spawn()
    sandbox.drain()
    amounts.append(900)
    sandbox.advance(minutes=2)
    assert (handle.status(), done) == ("sleeping", [100])


def test_a_write_that_is_repeated_after_a_lost_reply_keeps_its_first_answer(
    sandbox, app, asking, monkeypatch
):
    write, asked = app.engine.database.write, asking.spawn()
    sandbox.drain()

    def twice(*args, **options):
        write(*args, **options)
        return write(*args, **options)

    @app.task(attempts=1)
    def approve(ctx: Context) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(app.engine.database, "write", twice)
            app.answer(asked, True)

    approve.spawn().result()
    assert asked.result() is True


@both_kinds
@pytest.mark.parametrize("write", ["emit", "remove_schedule", "answer"])
def test_a_retry_right_after_a_write_is_not_told_that_somebody_else_was_first(
    sandbox, app, done, asking, kind, write
):
    asked = asking.spawn()
    app.add_schedule("digest", "1d", app.task(name="digest")(lambda: None))
    sandbox.drain()
    writes = {
        "emit": lambda: app.emit("sold"),
        "remove_schedule": lambda: app.remove_schedule("digest"),
        "answer": lambda: app.answer(asked, True) is None,
    }

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        is_first = writes[write]()
        if ctx.attempt < 3:
            raise OSError
        if is_first:
            await ctx.step("ship", done.append, "ship")

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["ship"])
