"""A sandbox in immediate mode runs each task as soon as it is spawned and committed."""

import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any

import pytest
import sqlalchemy
from sqlalchemy.orm import Session

from dura import AsyncContext, Context, Dura, Notice, RetryAfter, RetryStrategy, TaskFailed
from dura.testing import Sandbox

app = Dura("never-opened.db")
ran: list[Any] = []


@app.task
def note(text: str) -> str:
    ran.append(text)
    return text


@app.task
async def fetch(ctx: AsyncContext, text: str) -> None:
    ran.append(await (await note.aspawn(text)).aresult() + " fetched")


spawn_note = note.spawn


@pytest.fixture(autouse=True)
def sandbox() -> Iterator[Sandbox]:
    with Sandbox(immediate=True) as sandbox:
        yield sandbox
    ran.clear()


def test_a_spawn_returns_when_the_task_and_its_children_have_run() -> None:
    spawn_note("a")
    assert ran == ["a"]
    assert fetch.spawn("b").status() == "completed"
    assert ran == ["a", "b", "b fetched"]


def test_the_mode_can_be_switched_and_does_not_reach_into_another_sandbox(sandbox: Sandbox) -> None:
    with Sandbox():
        assert note.spawn("inner").status() == "pending"
    sandbox.immediate = False
    assert note.spawn("a").status() == "pending"
    sandbox.immediate = True
    note.spawn("b")
    assert ran == ["a", "b"]


def test_async_tests_spawn_tasks_of_both_kinds() -> None:
    own = Dura("own.db")
    with_loop = own.task(name="with_loop")(lambda: asyncio.run(asyncio.sleep(0, "slept")))

    async def test() -> None:
        await asyncio.gather(*(note.aspawn("a") for _ in range(3)))
        await fetch.aspawn("b")
        assert ran == ["a", "a", "a", "b", "b fetched"]
        assert with_loop.spawn().info().result == "slept"

    asyncio.run(test())


def test_retries_follow_at_once_and_the_last_failure_is_stored_and_noticed_once(sandbox: Sandbox) -> None:
    own, began = Dura("own.db"), sandbox.now
    outcomes = [ValueError, IndexError, None]

    def call() -> None:
        if error := outcomes.pop(0):
            raise error

    @own.task(attempts=3, retry=RetryStrategy(kind="fixed", base_seconds=60))
    def charge(ctx: Context) -> None:
        ctx.step("call", call)
        ran.append("attempt")
        raise OSError("declined")

    @own.on_failure
    @own.task
    def tell(notice: Notice) -> None:
        ran.append(notice.message)

    handle = charge.spawn()
    assert (ran, sandbox.now) == (["attempt"] * 3 + ["declined"], began)
    with pytest.raises(TaskFailed, match="declined"):
        handle.result()


def test_delays_and_requested_pauses_wait_for_the_clock(sandbox: Sandbox) -> None:
    @Dura("own.db").task
    def poll() -> None:
        ran.append("poll")
        raise RetryAfter(60)

    note.options(delay=90).spawn("later")
    poll.spawn()
    assert ran == ["poll"]
    sandbox.advance(seconds=90)
    assert ran == ["poll", "poll", "later"]


def test_answers_events_messages_and_cancelling_resume_a_task() -> None:
    own = Dura("own.db")

    @own.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", ran.append, "refunded")
        ctx.ask("ship", "Ship?")
        ctx.step("answered", ran.append, "answered")
        ctx.wait_for_event("paid")
        ctx.step("was paid", ran.append, "paid")
        ctx.receive("address")
        ctx.step("received", ran.append, "received")
        ctx.sleep("rest", 60)

    handle = order.spawn()
    own.answer(handle, True)
    assert ran == ["answered"]
    own.emit("paid")
    assert ran[1:] == ["paid"]
    handle.send("home")
    assert ran[2:] == ["received"]
    handle.cancel()
    assert ran[3:] == ["refunded"]


def test_tasks_run_after_a_transaction_of_the_application_unless_it_is_rolled_back() -> None:
    with suppress(ZeroDivisionError), app.transaction() as tx:
        tx.spawn(note, "lost")
        raise ZeroDivisionError
    with app.transaction() as tx:
        tx.spawn(note, "a")
        note.spawn("b")
        assert ran == []
    assert sorted(ran) == ["a", "b"]


def test_tasks_run_when_sqlalchemy_commits() -> None:
    engine = sqlalchemy.create_engine("sqlite://")
    with Session(engine) as session:
        app.using(session).spawn(note, "lost")
        session.rollback()
        app.using(session).spawn(note, "a")
        assert ran == []
        session.commit()
        assert ran == ["a"]
    with engine.begin() as connection:
        app.using(connection).spawn(note, "b")
    assert ran == ["a", "b"]
    engine.dispose()


@pytest.mark.parametrize("is_the_store", [False, True])
def test_tasks_that_a_driver_has_committed_run_with_the_next_spawn(is_the_store: bool) -> None:
    with (
        closing(sqlite3.connect(app.engine.db_path if is_the_store else ":memory:")) as connection,
        connection,
    ):
        app.using(connection).spawn(note, "a")
        assert ran == []
    note.spawn("b")
    assert sorted(ran) == ["a", "b"]
