"""Messages and streams together with crashes, races, failures and the other calls of a task."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

import pytest

from dura import (
    ActionRefused,
    AsyncContext,
    Context,
    Dura,
    GiveUp,
    RetryAfter,
    Step,
    StoreBusy,
    TaskFailed,
    current_context,
)
from dura.app.execution.aio import call_runner
from dura.app.execution.waits.waits import Waits
from dura.store.waits import streams, waits
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import rows

pytestmark = pytest.mark.borrowed


@dataclass
class Order:
    amount: int


def values(handle):
    return [item.value for item in handle.stream(follow=False)]


def unread(app):
    sql = "SELECT value FROM dura_messages WHERE read_at IS NULL ORDER BY task_id, number"
    return [value for (value,) in app.engine.database.read(lambda store: store.execute(sql).fetchall())]


@pytest.fixture
def receiver(app):
    """The handle of a task that reads no messages."""
    return app.task(name="deaf")(lambda: None).options(delay=10_000).spawn()


# --- messages that do not fit -----------------------------------------------------------------------------------------


@pytest.fixture
def interrupted(monkeypatch):
    """The first run that wants to set a message aside ends before it can."""
    set_aside = Waits.reject_message

    def fail_once(waits, *_):
        monkeypatch.setattr(Waits, "reject_message", set_aside)
        raise waits._failures.lose(StoreBusy("locked"))

    monkeypatch.setattr(Waits, "reject_message", fail_once)


@both_kinds
def test_a_misfit_is_set_aside_by_a_later_run_too(sandbox, app, kind, interrupted):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> Order:
        ctx.on_failure("undo", lambda: None)
        return await ctx.receive("order", Order)

    handle = job.spawn()
    handle.send("nonsense"), handle.send(Order(1))
    sandbox.advance(seconds=10)
    assert handle.result() == Order(1)


@both_kinds
def test_an_undo_run_stops_at_a_misfit_that_the_function_has_never_seen(
    sandbox, app, done, kind, interrupted
):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("undo", done.append, "undone")
        with suppress(Exception):
            await ctx.receive("order", Order)
        ctx.on_failure("refund", done.append, "refunded")

    handle = job.spawn()
    handle.send("nonsense")
    sandbox.drain()
    handle.cancel()
    sandbox.advance(seconds=10)
    assert (handle.status(), done) == ("cancelled", ["undone"])


@both_kinds
@pytest.mark.parametrize("sleeps", [0, 1])
def test_a_message_that_earlier_code_has_used_is_not_set_aside(sandbox, app, kind, sleeps):
    expected = [str]

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> object:
        first = await ctx.receive("first", expected[-1])
        for number in range(sleeps):
            await ctx.sleep(f"pause {number}", 1)
        return [first, await ctx.receive("second")]

    handle = job.spawn()
    handle.send("one")
    sandbox.advance(seconds=2)
    expected.append(Order)
    handle.send("two")
    sandbox.drain()
    expected.pop()
    sandbox.advance(seconds=600)
    assert handle.result() == ["one", "two"]


# --- races ------------------------------------------------------------------------------------------------------------


async def with_wait_for(ctx, number):
    return await asyncio.wait_for(ctx.receive(f"message {number}"), 5)


async def with_timeout_and_group(ctx, number):
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        receiving = group.create_task(ctx.receive(f"message {number}"))
    return receiving.result()


async def with_wait(ctx, number):
    receiving = asyncio.create_task(ctx.receive(f"message {number}"))
    await asyncio.wait({receiving}, timeout=5)
    if receiving.cancel():
        raise TimeoutError
    return receiving.result()


@pytest.mark.parametrize("receive", [with_wait_for, with_timeout_and_group, with_wait])
def test_a_message_that_comes_after_a_timeout_and_before_the_worker_goes_to_the_next_receive(
    sandbox, app, receive
):
    @app.task
    async def job(ctx: AsyncContext) -> list[object]:
        found = []
        for number in range(4):
            try:
                found.append(await receive(ctx, number))
            except TimeoutError:
                found.append(None)
        return found

    handle = job.spawn()
    sandbox.drain()
    sandbox.now += timedelta(seconds=6)
    handle.send("one"), handle.send("two")
    sandbox.advance(seconds=10)
    assert handle.result() == [None, "one", "two", None]


def test_one_receive_can_lose_many_races_and_takes_nothing_after_the_end(sandbox, app, done):
    @app.task
    async def job(ctx: AsyncContext) -> list[object]:
        found, listening = [], asyncio.create_task(ctx.receive("message 0"))
        for tick in range(4):
            await asyncio.wait({listening}, timeout=5)
            found.append(listening.done() and listening.result())
            if listening.done():
                listening = asyncio.create_task(ctx.receive(f"message {tick + 1}"))
        done.append(asyncio.create_task(ctx.step("last", handle.send, "late")))
        return found

    handle = job.spawn()
    sandbox.advance(seconds=12)
    handle.send("one")
    sandbox.advance(seconds=10)
    assert (handle.result(), unread(app)) == ([False, False, "one", False], ['"late"'])


def test_a_restart_that_waits_for_a_retry_beside_a_receive_is_parked(sandbox, app, done):
    def call() -> None:
        done.append("call")
        if len(done) == 1:
            raise RetryAfter(60)

    @app.task
    async def job(ctx: AsyncContext, again: bool = False) -> object:
        if again:
            return await ctx.receive("next")
        return await asyncio.gather(ctx.step("call", call), ctx.receive("interrupt"), ctx.restart(True))

    handle = job.spawn()
    sandbox.drain()
    handle.send("one")
    sandbox.advance(seconds=60)
    assert (handle.result(), done) == ("one", ["call", "call"])


def test_a_message_does_not_begin_an_executing_step_again(app, done):
    @app.task
    async def job(ctx: AsyncContext) -> object:
        heard = asyncio.Event()

        async def work() -> None:
            done.append("work")
            await handle.asend("stop")
            await heard.wait()

        working = asyncio.create_task(ctx.step("work", work))
        message = await ctx.receive("interrupt")
        heard.set()
        await working
        return message

    handle = job.spawn()
    assert (handle.result(), done) == ("stop", ["work"])


def test_a_receive_inside_a_step_is_refused(app):
    @app.task
    def job(ctx: Context) -> None:
        ctx.step("outer", lambda: ctx.receive("inner"))

    with pytest.raises(TaskFailed, match="receive 'inner' was called inside another step"):
        job.spawn().result()


# --- sending ----------------------------------------------------------------------------------------------------------


def test_sends_with_keys_may_change_their_order_between_runs(sandbox, app, receiver):
    orders = iter(["ab", "ba"])

    @app.task
    def job(ctx: Context) -> None:
        for text in next(orders):
            receiver.send(text, key=text)
            if text == "a" and ctx.attempt == 1:
                raise ConnectionError

    job.spawn()
    sandbox.advance(seconds=100)
    assert unread(app) == ['"a"', '"b"']


def test_an_undo_run_sends_only_what_its_undo_steps_send_and_takes_no_message(sandbox, app, receiver):
    @app.task
    def job(ctx: Context) -> None:
        ctx.on_failure("apologise", receiver.send, "sorry")
        receiver.send("hello")
        ctx.publish("waiting")
        receiver.send(ctx.receive("answer"))

    handle = job.spawn()
    sandbox.drain()
    handle.send("too late")
    handle.cancel()
    with pytest.raises(ActionRefused, match=r"is ending \(after its undo steps"):
        handle.send("refused")
    sandbox.drain()
    assert (handle.status(), values(handle)) == ("cancelled", ["waiting"])
    assert sorted(unread(app)) == ['"hello"', '"sorry"', '"too late"']


def test_a_hook_can_send_when_its_task_has_ended(sandbox, app, receiver):
    class Teller:
        def ended(self, ctx, info, error):
            receiver.send(info.state)

    @app.task
    def ordinary(ctx: Context) -> None:
        ctx.on_failure("undo", lambda: None)
        raise GiveUp("no")

    @app.task
    async def concurrent(ctx: AsyncContext) -> None: ...

    app.hook(Teller())
    ordinary.spawn(), concurrent.spawn()
    sandbox.drain()
    assert sorted(unread(app)) == ['"completed"', '"failed"']


def test_a_conversation_with_itself_passes_the_replay_check(sandbox, app):
    @app.task
    def job(ctx: Context) -> list[str]:
        own = job.handle(ctx.task_id)
        ctx.publish("begun")
        own.send("zero")
        ctx.step("tell", lambda: own.send("one"))
        ctx.transaction("write", lambda tx: tx.send(own, "two"))
        ctx.step("say", lambda: ctx.publish("said"))
        ctx.publish("ended")
        return [ctx.receive(name) for name in "abc"]

    handle = sandbox.check_replay(job)
    assert (handle.result(), unread(app)) == (["zero", "one", "two"], [])
    assert values(handle) == ["begun", "said", "ended"]


def test_a_send_between_steps_passes_the_replay_check(sandbox, app, receiver):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        await receiver.asend("one")
        await receiver.asend("one")

    sandbox.check_replay(job).result()
    assert unread(app) == ['"one"'] * 2


@both_kinds
def test_a_requeue_from_a_step_receives_the_later_messages_again(sandbox, app, done, kind):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[str]:
        found = [await ctx.receive(name) for name in "abc"]
        if not done:
            raise GiveUp("broken")
        return found

    handle = job.spawn()
    for text in ("one", "two", "three", "four"):
        handle.send(text)
    sandbox.drain()
    done.append("repaired")
    app.engine.requeue_task(handle.task_id, from_step="b")
    assert (handle.result(), unread(app)) == (["one", "two", "three"], ['"four"'])


# --- publishing -------------------------------------------------------------------------------------------------------


@both_kinds
def test_what_a_failing_function_has_published_hides_nothing_of_its_next_attempt(sandbox, app, kind):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        publish = current_context().publish
        publish("begun")
        await ctx.sleep("pause", 1)
        try:
            if ctx.attempt == 1:
                raise ConnectionError
            publish("answer")
        finally:
            publish("ended")

    handle = job.spawn()
    sandbox.advance(seconds=100)
    assert values(handle) == ["begun", "answer", "ended"]


def test_a_branch_publishes_nothing_after_its_function_has_failed(sandbox, app):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        async def branch() -> None:
            await ctx.step("first", asyncio.sleep, 0)
            ctx.publish("branch")
            await ctx.step("second", asyncio.sleep, 0)

        working = asyncio.create_task(branch())
        await asyncio.sleep(0)
        if ctx.attempt == 1:
            raise ConnectionError
        ctx.publish("function")
        await working

    handle = job.spawn()
    sandbox.advance(seconds=100)
    assert values(handle) == ["function", "branch"]


@both_kinds
def test_a_step_is_not_repeated_if_the_store_is_busy_with_its_items(app, done, kind, monkeypatch):
    append = streams.append_all

    def busy_twice(*args):
        if done.count("busy") < 2:
            done.append("busy")
            raise StoreBusy("locked")
        return append(*args)

    monkeypatch.setattr(streams, "append_all", busy_twice)

    def answer() -> None:
        done.append("call")
        current_context().publish("answer")

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("answer", answer)

    handle = job.spawn()
    assert (handle.result(), values(handle), done.count("call")) == (None, ["answer"], 1)


def test_a_requeue_publishes_what_follows_the_step_that_had_failed(sandbox, app, done):
    @app.task
    def job(ctx: Context) -> None:
        try:
            ctx.publish(ctx.step(Step("ask", attempts=1), lambda: done[0]))
        except Exception:
            ctx.publish("failed")
            raise

    handle = job.spawn()
    sandbox.drain()
    done.append("answer")
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert values(handle) == ["answer"]


def test_a_requeue_withdraws_the_items_of_a_step_that_it_has_dropped(sandbox, app, done):
    @app.task
    def job(ctx: Context) -> None:
        if not ctx.step("check", lambda: bool(done)):
            ctx.step("decline", ctx.publish, "declined")
            raise GiveUp("no")

    handle = job.spawn()
    sandbox.drain()
    done.append("repaired")
    app.engine.requeue_task(handle.task_id, from_step="check")
    assert (handle.result(), values(handle)) == (None, [])


@pytest.mark.parametrize("by", ["message", "event"])
def test_a_step_is_stopped_without_waiting_for_the_regular_look(path, monkeypatch, by):
    monkeypatch.setattr(call_runner, "_LOOK_SECONDS", 3600)
    app = Dura(path)

    @app.task
    async def chat(ctx: AsyncContext) -> str:
        stop = ctx.receive("stop", topic="a/stop") if by == "message" else ctx.wait_for_event("stop")
        answer = asyncio.ensure_future(ctx.step("answer", asyncio.Event().wait))
        reason = await stop
        answer.cancel()
        return reason

    with app.workers(1):
        handle = chat.spawn()
        handle.send("for later")
        wait_until(lambda: rows(path, "SELECT 1 FROM waits"))
        assert app.engine.database.read(lambda store: waits.arrived(store, [handle.task_id])) == set()
        assert handle.send("enough", topic="a/stop") if by == "message" else app.emit("stop", "enough")
        assert handle.result(timeout=60) == "enough"
