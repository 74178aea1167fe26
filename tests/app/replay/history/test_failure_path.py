"""What a failed attempt has spawned, sent or written does not stand for other calls of the next attempt."""

import asyncio
from contextlib import nullcontext, suppress

import pytest

from dura import ActionRefused, AsyncContext, Context, GiveUp, RetryAfter, StepFailed
from dura.testing import check_deploy
from support.scenarios.kinds import both_kinds, task_of


def failing(*errors):
    """A function that raises these exceptions in turn, where None stands for a call that succeeds."""
    left = list(errors)

    def call() -> None:
        if left and (error := left.pop(0)) is not None:
            raise error

    return call


@pytest.fixture
def mail(app, done):
    @app.task
    def mail(order: str, text: str) -> None:
        done.append(text)

    return mail


@pytest.fixture
def reader(app, done):
    @app.task
    def reader(ctx: Context) -> None:
        for number in range(9):
            ctx.step(f"show {number}", done.append, ctx.receive(f"news {number}", str))

    return reader.spawn()


@pytest.fixture(params=["spawn", "send"])
def tell(request):
    """Spawns a mail or sends a message. Either way, the text ends up in `done`."""
    if request.param == "send":
        return request.getfixturevalue("reader").asend
    mail = request.getfixturevalue("mail")
    return lambda text: mail.aspawn("o1", text)


@both_kinds
@pytest.mark.parametrize("error", [ConnectionError, lambda: RetryAfter(5)], ids=["failure", "pause"])
def test_a_retry_makes_the_calls_of_the_success_path_once(sandbox, app, done, tell, kind, error):
    connect = failing(error(), error())

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await tell("begun")
        try:
            connect()
            await tell("shipped")
        except Exception:
            await tell("delayed")
            raise
        finally:
            await tell("closed")
        await ctx.sleep("rest", 60)
        await tell("archived")

    handle = order.spawn()
    sandbox.advance(hours=1)
    assert handle.status() == "completed"
    assert sorted(done) == ["archived", "begun", "closed", "delayed", "shipped"]


@both_kinds
def test_a_requeue_makes_them_even_if_the_handler_has_waited(sandbox, app, done, tell, kind):
    ship = failing(GiveUp("no carrier"), GiveUp("no carrier"))

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        try:
            await ctx.step("ship", ship)
        except StepFailed:
            await tell("delayed")
            await ctx.sleep("let it arrive", 60)
            raise
        await tell("shipped")

    handle = order.spawn()
    for _ in range(2):
        sandbox.advance(hours=1)
        assert (handle.status(), done) == ("failed", ["delayed"])
        app.engine.requeue_task(handle.task_id, allow="*")
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["delayed", "shipped"])


@both_kinds
def test_a_handler_of_a_later_attempt_does_not_make_an_ordinary_call_new(sandbox, app, done, tell, kind):
    connect = failing(None, ConnectionError())

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        try:
            connect()
            await tell("begun")
        except ConnectionError:
            await tell("delayed")
            raise
        await ctx.sleep("rest", 60)

    handle = order.spawn()
    sandbox.advance(hours=1)
    assert handle.status() == "completed"
    assert done == ["begun", "delayed"]


@both_kinds
def test_the_handler_of_an_exception_that_was_survived_stands_for_no_other_call(
    sandbox, app, done, tell, kind
):
    look_up, connect = failing(KeyError()), failing(ConnectionError())

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        try:
            look_up()
        except KeyError:
            await tell("dear customer")
        else:
            await tell("dear Ada")
        connect()

    order.spawn()
    sandbox.advance(hours=1)
    assert done == ["dear customer", "dear Ada"]


@both_kinds
@pytest.mark.parametrize("waits", [0, 30], ids=["before the retry", "after the retry"])
def test_dry_runs_and_undoing_make_no_call_of_the_success_path(sandbox, app, done, tell, kind, waits):
    connect = failing(ConnectionError())

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("release", done.append, "released")
        try:
            connect()
        except ConnectionError:
            await tell("delayed")
            raise
        await tell("shipped")
        ctx.on_failure("recall", done.append, "recalled")
        await ctx.sleep("rest", "1d")

    handle = order.spawn()
    sandbox.advance(waits)
    if waits:
        check_deploy(app)
    handle.cancel(children=False)
    sandbox.advance(hours=1)
    assert handle.status() == "cancelled"
    assert done == (["delayed", "shipped", "recalled", "released"] if waits else ["delayed", "released"])


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("where", ["step", "plain task"])
def test_code_that_skips_equal_calls_skips_those_of_handlers(sandbox, app, done, mail, where, is_async):
    app.repeat_spawns = False
    connect = failing(ConnectionError(), ConnectionError())

    def ship() -> None:
        try:
            connect()
        except* ConnectionError:
            mail.spawn("o1", "delayed")
            raise
        mail.spawn("o1", "shipped")

    async def ship_async() -> None:
        try:
            connect()
        except ConnectionError:
            await asyncio.sleep(0)
            await mail.aspawn("o1", "delayed")
            raise
        await mail.aspawn("o1", "shipped")

    @task_of(app, "async" if is_async else "ordinary")
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("ship", ship_async if is_async else ship)

    handle = (order if where == "step" else app.task(ship_async if is_async else ship)).spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["delayed", "shipped"])


def test_a_message_on_another_topic_is_another_message(sandbox, app, done, reader):
    connect = failing(ConnectionError())

    @app.task
    def order(ctx: Context) -> None:
        try:
            connect()
        except ConnectionError:
            reader.send("o1", topic="delayed")
            raise
        reader.send("o1")

    order.spawn()
    sandbox.advance(hours=1)
    assert done == ["o1"]


# --- writes -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def bill(app):
    return app.task(name="bill")(lambda: None)


@pytest.fixture
def asking(app):
    @app.task
    def asking(ctx: Context) -> bool:
        ctx.sleep("pack", 30)
        return ctx.ask("ok", "Ship it?")

    return asking.spawn()


def schedules(app):
    return [each.name for each in app.added_schedules()]


@both_kinds
@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_retry_adds_the_schedule_that_the_failed_attempt_has_taken_back(
    sandbox, app, bill, caplog, kind, in_transaction
):
    connect = failing(ConnectionError(), ConnectionError())

    @task_of(app, kind)
    async def subscribe(ctx: AsyncContext) -> None:
        with app.transaction() if in_transaction else nullcontext():
            app.add_schedule("bill", "30d", bill)
        try:
            connect()
        except ConnectionError:
            app.remove_schedule("bill")
            raise
        await ctx.sleep("trial", "1d")

    handle = subscribe.spawn()
    sandbox.drain()
    assert schedules(app) == []
    assert "The step will not run again" not in caplog.text
    sandbox.advance(hours=1)
    assert app.remove_schedule("bill")
    sandbox.advance(days=1)
    assert (handle.status(), schedules(app)) == ("completed", [])


@both_kinds
def test_so_does_a_requeue_although_steps_have_followed(sandbox, app, bill, kind):
    welcome = failing(GiveUp("no address"))

    @task_of(app, kind)
    async def subscribe(ctx: AsyncContext) -> None:
        app.add_schedule("bill", "30d", bill)
        try:
            await ctx.step("welcome", welcome)
        except StepFailed:
            app.remove_schedule("bill")
            await ctx.step("alert", int)
            raise

    handle = subscribe.spawn()
    sandbox.drain()
    assert (handle.status(), schedules(app)) == ("failed", [])
    app.engine.requeue_task(handle.task_id, allow="*")
    sandbox.drain()
    assert (handle.status(), schedules(app)) == ("completed", ["bill"])


@both_kinds
@pytest.mark.parametrize("end", ["cancelled", "failed"])
def test_the_replay_for_the_undo_steps_does_not_add_it_again(sandbox, app, done, bill, kind, end):
    connect = failing(GiveUp("no") if end == "failed" else ConnectionError())

    @task_of(app, kind)
    async def subscribe(ctx: AsyncContext) -> None:
        app.add_schedule("bill", "30d", bill)
        ctx.on_failure("close", done.append, "closed")
        try:
            connect()
        except Exception:
            app.remove_schedule("bill")
            raise
        await ctx.step("welcome", int)

    handle = subscribe.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.advance(hours=1)
    assert (handle.status(), done, schedules(app)) == (end, ["closed"], [])


@both_kinds
@pytest.mark.parametrize("error", [ConnectionError, lambda: RetryAfter(20)], ids=["failure", "pause"])
def test_a_refusal_that_nothing_has_followed_is_asked_again(sandbox, app, asking, kind, error):
    @task_of(app, kind, attempts=20)
    async def approve(ctx: AsyncContext) -> None:
        await ctx.step("check", int)
        with suppress(ActionRefused):
            return app.answer(asking.task_id, True)
        raise error()

    approve.spawn()
    sandbox.advance(hours=1)
    assert asking.result() is True


@both_kinds
@pytest.mark.parametrize("call", ["step", "retried step", "spawn", "wait"])
@pytest.mark.parametrize("fails", ["before the call", "after the call"])
def test_writes_that_a_call_has_followed_are_kept(sandbox, app, done, bill, asking, kind, call, fails):
    before = failing(None, RetryAfter(60) if fails == "before the call" else None)
    after, refund = failing(RetryAfter(60)), failing(OSError() if call == "retried step" else None)

    @task_of(app, kind)
    async def approve(ctx: AsyncContext) -> None:
        app.add_schedule("bill", "30d", bill)
        with suppress(ActionRefused):
            app.answer(asking.task_id, True)
        before()
        if call == "spawn":
            await bill.aspawn()
        else:
            await (ctx.sleep("rest", 5) if call == "wait" else ctx.step("refund", refund))
        after()

    handle = approve.spawn()
    sandbox.drain()
    assert app.remove_schedule("bill")
    sandbox.advance(hours=1)
    assert (handle.status(), asking.status(), schedules(app)) == ("completed", "sleeping", [])
