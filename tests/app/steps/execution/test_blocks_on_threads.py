"""A task's `with app.transaction()` beside its other threads."""

import asyncio
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import Context as Variables
from contextvars import copy_context

import pytest

from dura import AsyncContext, Context, TaskFailed
from dura.base.store_address import is_server
from support.processes.waiting import wait_until

pytestmark = pytest.mark.server


def is_any_thread_in(function):
    stacks = (traceback.walk_stack(frame) for frame in sys._current_frames().values())
    return any(frame.f_code.co_name == function for stack in stacks for frame, _ in stack)


@pytest.mark.parametrize("is_awaited", [True, False], ids=["awaited", "on a thread"])
def test_a_spawn_in_a_block_and_one_beside_it_both_happen(real, is_awaited):
    mail = real.task(name="mail")(lambda text: None)
    opened, greeted = threading.Event(), threading.Event()

    def book(loop):
        with real.transaction():
            opened.set()
            wait_until(lambda: greeted.is_set() or is_any_thread_in("write_own"))
            loop.call_soon_threadsafe((loop_runs := threading.Event()).set, context=Variables())
            wait_until(loop_runs.is_set)
            mail.spawn("booked")

    async def greet():
        await asyncio.to_thread(opened.wait)
        await (mail.aspawn("hello") if is_awaited else asyncio.to_thread(mail.spawn, "hello"))
        greeted.set()

    @real.task(attempts=1)
    async def order(ctx: AsyncContext):
        await asyncio.gather(asyncio.to_thread(book, asyncio.get_running_loop()), greet())

    with real.workers():
        order.spawn().result(120)
    assert sorted(each.params["text"] for each in real.find(name="mail")) == ["booked", "hello"]


def test_a_block_that_waits_for_another_thread_s_spawn_does_not_wait_for_ever(app, monkeypatch):
    mail = app.task(name="mail")(lambda: None)

    @app.task(attempts=1)
    def order(ctx: Context):
        with ThreadPoolExecutor(1) as threads, app.transaction(), monkeypatch.context() as patch:
            patch.setattr(app.engine.database, "busy_seconds", 30 if on_server else 0.05)
            threads.submit(copy_context().run, mail.spawn).result()

    on_server = is_server(app.engine.db_path)
    with nullcontext() if on_server else pytest.raises(TaskFailed, match="move the wait after the block"):
        order.spawn().result()
    assert len(list(app.find(name="mail"))) == (1 if on_server else 0)


def test_a_rollback_behind_another_thread_s_spawn_does_not_make_a_replay_repeat_that_spawn(real, path):
    if not is_server(str(path)):
        pytest.skip("on a file, the other thread waits for the end of the block")
    mail = real.task(name="mail")(lambda text: None)

    @real.task(attempts=1)
    def order(ctx: Context):
        with ThreadPoolExecutor(1) as threads, suppress(KeyError), real.transaction():
            mail.spawn("rolled back")
            threads.submit(copy_context().run, mail.spawn, "kept").result()
            raise KeyError
        ctx.wait_for_event("go")

    with real.workers():
        handle = order.spawn()
        wait_until(lambda: handle.status() == "sleeping")
        real.emit("go")
        handle.result(120)
    assert [each.params["text"] for each in real.find(name="mail")] == ["kept"]


@pytest.mark.sqlite
def test_an_awaited_spawn_does_not_overtake_one_that_has_waited_for_a_block(real):
    order = []
    book = real.task(name="book")(lambda number: order.append(number))
    opened, may_close = threading.Event(), threading.Event()

    def hold_block():
        with real.transaction():
            opened.set()
            wait_until(may_close.is_set)

    @real.task(attempts=1)
    async def bookings(ctx: AsyncContext):
        block = asyncio.create_task(asyncio.to_thread(hold_block))
        await asyncio.to_thread(opened.wait)
        first = asyncio.create_task(book.aspawn(1))
        await asyncio.to_thread(wait_until, lambda: is_any_thread_in("write_own"))
        may_close.set()
        # Block the loop, so that the lock is free while the first call has not yet been resumed.
        wait_until(lambda: not is_any_thread_in("hold_block"))
        await book.aspawn(2)
        await asyncio.gather(first, block)

    with real.workers(1):
        bookings.spawn().result()
        wait_until(lambda: len(order) == 2)
    assert order == [1, 2]
