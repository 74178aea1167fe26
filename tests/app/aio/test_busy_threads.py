"""Async tasks need no worker thread, so they run while all threads execute synchronous tasks."""

import asyncio
import threading
from contextlib import contextmanager

import pytest

from dura import AsyncContext
from dura.errors import CommitUnknown
from dura.store.claims.settle_and_claim import settle_and_claim
from support.processes.waiting import wait_until
from support.stores.pools import hurry


@contextmanager
def busy_pool(app, **options):
    """Run a pool whose two threads are busy until the block ends, with more synchronous tasks in the queue."""
    began, may_end = [], threading.Event()

    @app.task(priority=5)
    def export() -> None:
        began.append(1)
        may_end.wait(120)

    for _ in range(30):
        export.spawn()
    with app.workers(2, **options):
        try:
            wait_until(lambda: len(began) == 2)
            yield
            assert len(began) == 2
        finally:
            may_end.set()


def test_an_async_task_starts_and_wakes(real, clock):
    @real.task
    async def child() -> int:
        return 7

    @real.task
    async def login(ctx: AsyncContext) -> int:
        await ctx.sleep("nap", 60)
        await ctx.wait_for_event("code")
        return await (await child.aspawn()).aresult()

    with busy_pool(real):
        handle = login.spawn()
        wait_until(lambda: handle.status() == "sleeping")
        clock.advance(61)
        real.emit("code")
        assert handle.result(60) == 7


def test_the_pool_keeps_to_its_concurrency_and_its_queues(real):
    running, may_end = [], threading.Event()

    @real.task
    async def call() -> None:
        running.append(1)
        while not may_end.is_set():
            await asyncio.sleep(0.01)

    with busy_pool(real, concurrency=3, queues=["default"]):
        elsewhere = call.options(queue="other", priority=9).spawn()
        handles = [call.spawn() for _ in range(10)]
        wait_until(lambda: len(running) == 3)
        assert [each.status() for each in handles].count("running") == 3
        may_end.set()
        for each in handles:
            each.result(60)
        assert elsewhere.status() == "pending"


@pytest.mark.parametrize("losses", [1, 2])
def test_a_run_that_was_claimed_without_a_reply_does_not_wait_for_its_lease(real, path, monkeypatch, losses):
    began, may_end, lost = threading.Event(), threading.Event(), []
    write = real.engine.database.write

    def lose_replies(operation, *args, **options):
        reply = write(operation, *args, **options)
        if operation is settle_and_claim and reply.claim and len(lost) < losses:
            lost.append(reply)
            raise CommitUnknown("no answer", path=str(path))
        return reply

    @real.task
    async def call() -> int:
        return 7

    @real.task
    def export() -> None:
        began.set()
        may_end.wait(120)

    hurry(monkeypatch)
    export.spawn()
    with real.workers(1):
        try:
            wait_until(began.is_set)
            monkeypatch.setattr(real.engine.database, "write", lose_replies)
            handle = call.spawn()
            wait_until(lambda: lost)
        finally:
            may_end.set()
        assert handle.result(60) == 7
