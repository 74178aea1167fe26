"""Messages into a task."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from unittest.mock import Mock

import pytest

from dura import ActionRefused, AsyncContext, Context, GiveUp, InvalidValue, Step, TaskFailed
from dura.store.waits import messages
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of

pytestmark = [pytest.mark.core, pytest.mark.borrowed]


@dataclass
class Order:
    amount: int


def unread(app):
    sql = "SELECT value FROM dura_messages WHERE read_at IS NULL ORDER BY task_id, number"
    return [value for (value,) in app.engine.database.read(lambda store: store.execute(sql).fetchall())]


@pytest.fixture
def chat(app, kind):
    @task_of(app, kind)
    async def chat(ctx: AsyncContext, turns: int = 3) -> list[str]:
        return [await ctx.receive(f"message {n}", str) for n in range(turns)]

    return chat


@both_kinds
def test_messages_arrive_in_order_whether_they_are_early_or_awaited(sandbox, chat):
    handle = chat.spawn()
    handle.send("one")
    handle.send("two")
    sandbox.drain()
    assert handle.status() == "sleeping"
    handle.send("three")
    assert handle.result() == ["one", "two", "three"]


@both_kinds
def test_a_key_drops_duplicates_also_after_the_end_when_others_are_refused(chat):
    handle = chat.spawn(2)
    assert [handle.send(text, key=text) for text in ("one", "one", "two")] == [True, False, True]
    assert handle.result() == ["one", "two"]
    assert not handle.send("two", key="two")
    with pytest.raises(ActionRefused, match="has ended as completed"):
        handle.send("three")


@both_kinds
def test_a_message_is_part_of_the_applications_transaction(app, chat):
    handle = chat.spawn(1)
    with pytest.raises(ZeroDivisionError), app.transaction() as tx:
        tx.send(handle, "lost") / 0
    with app.transaction() as tx:
        tx.send(handle.task_id, "kept")
    assert handle.result() == ["kept"]


@both_kinds
def test_topics_have_their_own_order_and_a_late_message_waits_for_the_next_receive(sandbox, app, kind):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[object]:
        first = await ctx.receive("first", topic="orders", timeout=10, default=None)
        return [first, await ctx.receive("second", Order, topic="orders") == Order(3)]

    handle = job.spawn()
    handle.send("other")
    sandbox.drain()
    sandbox.now += timedelta(seconds=11)
    handle.send(Order(3), topic="orders")
    assert handle.result() == [None, True]
    assert unread(app) == ['"other"']


@both_kinds
def test_a_message_that_does_not_fit_is_set_aside_and_the_deadline_stays(sandbox, app, kind):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[Order | None]:
        return [await ctx.receive(f"order {n}", Order, timeout=10, default=None) for n in range(2)]

    handle = job.spawn()
    handle.send("nonsense")
    handle.send(Order(1))
    sandbox.advance(seconds=6)
    handle.send({"amount": []})
    sandbox.advance(seconds=4)
    assert handle.result() == [Order(1), None]
    assert (handle.info().attempts, unread(app)) == (1, [])


@both_kinds
def test_unread_messages_survive_restarts_and_old_ones_are_removed(sandbox, app, done, kind, monkeypatch):
    monkeypatch.setattr(messages, "KEPT_MESSAGES", 2)

    @task_of(app, kind)
    async def loop(ctx: AsyncContext) -> None:
        done.append(await ctx.receive("next"))
        await ctx.restart()

    handle = loop.spawn()
    for number in range(5):
        handle.send(number, key=str(number))
    sandbox.drain()
    assert done == [0, 1, 2, 3, 4]
    assert not handle.send(4, key="4")
    assert app.engine.database.read(
        lambda db: db.execute("SELECT count(*) FROM dura_messages").fetchone()
    ) == (2,)


@pytest.mark.parametrize("undoes", [False, True])
def test_a_requeue_from_scratch_receives_the_same_messages_again(sandbox, app, done, undoes):
    @app.task
    def job(ctx: Context) -> list[str]:
        if undoes:
            ctx.on_failure("undo", lambda: None)
        found = [ctx.receive("first"), ctx.receive("second")]
        if not done:
            raise GiveUp("broken")
        return found

    handle = job.spawn()
    for text in ("one", "two"):
        handle.send(text)
    sandbox.drain()
    done.append("repaired")
    again = app.engine.requeue_task(handle.task_id, keep_checkpoints=False)
    assert job.handle(again.task_id).result() == ["one", "two"]


@pytest.mark.parametrize("undoes", [False, True])
@pytest.mark.parametrize("keep_checkpoints", [False, True])
def test_keys_outlive_restarts_and_requeues(sandbox, app, done, undoes, keep_checkpoints):
    failures = [GiveUp("broken"), GiveUp("still broken")]

    def book(payment: str) -> None:
        if payment == "second" and failures:
            raise failures.pop()
        done.append(payment)

    @app.task
    def account(ctx: Context) -> None:
        payment = ctx.receive("payment", str)
        if undoes:
            ctx.on_failure("release", lambda: None)
        ctx.step("book", book, payment)
        ctx.restart()

    payments = {"1": "first", "misfit": 7, "2": "second", "3": "third"}
    handle = account.spawn()
    for key, payment in payments.items():
        handle.send(payment, key=key)
    for _ in range(2):
        sandbox.drain()
        handle = account.handle(
            app.engine.requeue_task(handle.task_id, keep_checkpoints=keep_checkpoints, allow="*").task_id
        )
        assert not any(handle.send(payment, key=key) for key, payment in payments.items())
    assert handle.send("fourth", key="4")
    sandbox.drain()
    assert done == ["first", "second", "third", "fourth"]


def test_a_full_mailbox_and_wrong_arguments_are_refused(app, monkeypatch):
    monkeypatch.setattr(messages, "MAX_UNREAD_MESSAGES", 2)
    handle = app.task(name="deaf")(lambda: None).spawn()
    handle.send(1), handle.send(2)
    with pytest.raises(ActionRefused, match="2 unread messages, which is the limit"):
        handle.send(3)
    with pytest.raises(InvalidValue, match="at most 300 characters"):
        handle.send(3, topic="x" * 301)


# --- sending from a task ----------------------------------------------------------------------------------------------


@pytest.fixture
def receiver(app):
    """The handle of a task that reads no messages."""
    return app.task(name="deaf")(lambda: None).options(delay=10_000).spawn()


def test_a_replay_sends_nothing_again(sandbox, app, receiver):
    clock = iter(range(100))
    by_position = app.tasks[receiver.info().name].options(by_position=True).handle(receiver.task_id)

    @app.task
    def ordinary(ctx: Context) -> None:
        for round_ in range(2):
            receiver.send("same")
            by_position.send(next(clock))
            ctx.sleep(f"pause {round_}", 1)

    @app.task
    async def concurrent(ctx: AsyncContext) -> None:
        await asyncio.gather(receiver.asend("a"), receiver.asend("a"))
        await ctx.sleep("pause", 1)

    handles = ordinary.spawn(), concurrent.spawn()
    sandbox.advance(seconds=5)
    assert [each.status() for each in handles] == ["completed"] * 2
    assert sorted(unread(app)) == ['"a"'] * 2 + ['"same"'] * 2 + ["0", "2"]


def test_without_repeat_spawns_another_attempt_sends_nothing_again(sandbox, app, receiver):
    app.repeat_spawns = False

    def send_and_fail(text: str) -> None:
        assert receiver.send(text)
        assert receiver.send(text)
        raise ConnectionError

    @app.task
    def job(ctx: Context) -> None:
        ctx.step(Step("send", attempts=3), send_and_fail, "step")

    job.spawn(), app.task(attempts=3)(send_and_fail).spawn("plain")
    sandbox.advance(seconds=100)
    assert sorted(unread(app)) == ['"plain"'] * 2 + ['"step"'] * 2


def test_a_refusal_is_the_same_in_every_replay(sandbox, app, receiver):
    @app.task
    def job(ctx: Context) -> list[object]:
        outcomes: list[object] = [receiver.send("early")]
        ctx.sleep("pause", 10)
        try:
            receiver.send("late")
        except ActionRefused as error:
            outcomes.append(error.present)
        ctx.sleep("again", 10)
        return outcomes

    handle = job.spawn()
    sandbox.drain()
    receiver.cancel()
    sandbox.advance(seconds=10)
    app.engine.requeue_task(receiver.task_id)
    sandbox.advance(seconds=10)
    assert handle.result() == [True, "cancelled"]


# --- races ------------------------------------------------------------------------------------------------------------


def test_a_receive_that_loses_a_race_takes_no_message(sandbox, app):
    @app.task
    async def job(ctx: AsyncContext) -> list[object]:
        listening = asyncio.create_task(ctx.receive("interrupt"))
        working = asyncio.create_task(ctx.wait_for_event("done"))
        await asyncio.wait({listening, working}, return_when=asyncio.FIRST_COMPLETED)
        lost = listening.cancel()
        await ctx.sleep("pause", 1)
        return [lost, await ctx.receive("next")]

    handle = job.spawn()
    sandbox.drain()
    app.emit("done")
    sandbox.now += timedelta(seconds=1)
    handle.send("one")
    sandbox.advance(seconds=1)
    assert handle.result() == [True, "one"]


def test_a_message_is_given_back_if_its_receive_is_cancelled_while_it_is_taken(sandbox, app, monkeypatch):
    listening, mark_read = [], messages.mark_read

    def cancel_meanwhile(*args):
        mark_read(*args)
        if args[3] == "interrupt":
            listening[0].cancel()

    monkeypatch.setattr(messages, "mark_read", cancel_meanwhile)

    @app.task
    async def job(ctx: AsyncContext) -> list[object]:
        listening[:] = [asyncio.create_task(ctx.receive("interrupt"))]
        await asyncio.wait(listening)
        return [listening[0].cancelled(), await ctx.receive("first"), await ctx.receive("second")]

    handle = job.spawn()
    handle.send("one"), handle.send("two")
    assert handle.result() == [True, "one", "two"]


def test_parallel_receives_get_different_messages(app):
    @app.task
    async def job(ctx: AsyncContext) -> list[int]:
        return list(await asyncio.gather(*(ctx.receive(f"message {n}") for n in range(20))))

    handle = job.spawn()
    for number in range(20):
        handle.send(number)
    assert handle.result() == list(range(20))


def test_many_parallel_receives_cost_a_few_reads_for_each_message(sandbox, app, monkeypatch):
    @app.task
    async def job(ctx: AsyncContext) -> list[int]:
        receives = (ctx.receive(f"message {n}", topic=str(n % 2), timeout=60, default=-1) for n in range(100))
        return list(await asyncio.gather(*receives))

    monkeypatch.setattr(messages, "next_message", reads := Mock(wraps=messages.next_message))
    handle = job.spawn()
    for number in range(98):
        handle.send(number, topic=str(number % 2))
    sandbox.advance(seconds=61)
    assert handle.result() == [*range(98), -1, -1]
    assert reads.call_count < 600


def test_a_timeout_among_many_parallel_receives_keeps_its_place_for_a_late_worker(real, clock):
    @real.task
    async def job(ctx: AsyncContext) -> list[int]:
        got = []

        async def receive(number: int) -> None:
            got.append(await ctx.receive(f"message {number}", timeout=10 if number == 29 else 60, default=-1))

        await asyncio.gather(*map(receive, range(30)))
        return got

    handle = job.spawn()
    with real.workers():
        wait_until(lambda: handle.status() == "sleeping")
    for number in range(29):
        handle.send(number)
        clock.advance(20 if number == 4 else 0)
    with real.workers():
        assert handle.result() == [*range(5), -1, *range(5, 29)]


# --- events -----------------------------------------------------------------------------------------------------------


def test_emit_tells_whether_it_was_the_first_and_a_loop_is_sent_to_messages(app):
    @app.task
    def loop(ctx: Context) -> list[str]:
        return [ctx.wait_for_event("message") for _ in range(2)]

    assert [app.emit("message", text) for text in ("one", "two")] == [True, False]
    with pytest.raises(TaskFailed, match=r"An event happens only once.*ctx.receive"):
        loop.spawn().result()


@dataclass
class Refund:
    amount: int


@pytest.mark.parametrize("message", [Order(1), Refund(1), "text"])
@pytest.mark.parametrize("kind", [Order | Refund | str, Refund | Order | str | None], ids=str)
def test_a_message_keeps_its_class_among_others_with_the_same_fields(app, message, kind):
    @app.task
    def job(ctx: Context) -> bool:
        return ctx.receive("typed", kind) == message and ctx.receive("plain") == {"amount": 2}

    handle = job.spawn()
    handle.send(message), handle.send(Order(2))
    assert handle.result()


def test_a_duplicate_of_a_message_that_was_never_read_is_refused(app):
    handle = app.task(name="deaf")(lambda: None).spawn()
    assert handle.send("late", key="k")
    handle.result()
    with pytest.raises(ActionRefused, match="Spawn a new task"):
        handle.send("late", key="k")
