"""The async tasks of a sandbox share an event loop, as those of a pool do."""

import asyncio
import functools
import socket
import threading
from contextlib import suppress

import pytest

from dura import AsyncContext, Dura, GiveUp, TaskFailed
from dura.testing import Sandbox
from dura.workers.sandbox_loops import SpareLoop


@pytest.fixture
def app():
    return Dura("sandbox.db")


class Loops(list):
    async def note(self) -> None:
        self.append(asyncio.get_running_loop())


@pytest.fixture
def loops():
    return Loops()


@pytest.mark.parametrize("immediate", [False, True])
def test_tasks_share_a_connection(app, immediate):
    near, far = socket.socketpair()
    opened = []

    @app.task(attempts=1)
    async def read(close: bool) -> str:
        opened[:] = reader, writer = opened or await asyncio.open_connection(sock=near)
        far.send(b"row")
        row = await reader.readexactly(3)
        if close:
            writer.close()
        return row.decode()

    with near, far, Sandbox(immediate=immediate):
        assert [read.spawn(close).result() for close in (False, True)] == ["row", "row"]
        assert near.fileno() == -1


def test_each_sandbox_has_its_own_loop_and_closes_it(app, loops):
    @app.task
    async def job() -> None:
        await loops.note()

    for _ in range(2):
        with Sandbox():
            job.spawn().result()
        assert loops[-1].is_closed()
    assert loops[0] is not loops[1]


@pytest.mark.parametrize("checks", [False, True])
def test_the_loop_outlasts_retries_branches_sleeps_and_a_cancellation(app, sandbox, loops, checks):
    async def flaky() -> None:
        await loops.note()
        if len(loops) == 1:
            raise ConnectionError

    @app.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("flaky", flaky)
        await asyncio.gather(ctx.sleep("short", "1h"), ctx.sleep("long", "2h"), ctx.step("a", loops.note))
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx.step("b", loops.note))
            group.create_task(ctx.step("thread", int))
            group.create_task(ctx.ask("go", "Go on?"))

    @app.task
    async def last() -> None:
        await loops.note()

    task = sandbox.check_replay(job) if checks else job.spawn()
    sandbox.advance(days=1)
    task.cancel()
    last.spawn().result()
    assert loops == [loops[0]] * 5


def test_a_task_behind_an_ordinary_decorator_gets_the_same_loop(app, sandbox, loops):
    async def job() -> None:
        await loops.note()

    wrapped = app.task(name="wrapped")(functools.wraps(job)(lambda: job()))
    for task in (wrapped, app.task(job), wrapped):
        task.spawn().result()
    assert loops == [loops[0]] * 3


def test_a_thread_that_is_left_behind_finishes_and_the_loop_stays(app, sandbox, loops):
    @app.task
    async def job() -> None:
        loop, began = asyncio.get_running_loop(), asyncio.Event()

        def work():
            loop.call_soon_threadsafe(began.set)
            for _ in range(100):
                loop.call_soon_threadsafe((turned := threading.Event()).set)
                assert turned.wait(60)
                loops.append(loop)

        call = loop.run_in_executor(None, work)
        await began.wait()
        call.cancel()

    for calls in (100, 200):
        job.spawn().result()
        assert loops == [loops[0]] * calls


def test_a_client_whose_asyncio_task_was_cancelled_is_not_used_again(app, sandbox):
    lock, clients = threading.Lock(), {}

    async def keep_alive():
        with lock:
            await asyncio.Event().wait()

    @app.task
    async def job() -> bool:
        if (loop := asyncio.get_running_loop()) not in clients:
            clients[loop] = asyncio.create_task(keep_alive())
        await asyncio.sleep(0)
        return lock.locked()

    for _ in range(2):
        assert job.spawn().result()
        assert not lock.locked()


@pytest.mark.parametrize("fails", [False, True])
def test_a_generator_that_is_left_behind_cleans_up(app, sandbox, fails):
    lock, seen = threading.Lock(), []

    async def read():
        with lock:
            yield "row"

    @app.task
    async def job() -> None:
        seen.append(await anext(rows := read()))
        if fails:
            raise GiveUp(f"the traceback keeps {rows}")

    with suppress(TaskFailed):
        job.spawn().result()
    assert (seen, lock.locked()) == (["row"], False)


async def test_a_task_that_uses_the_loop_of_the_test_gets_advice_for_tests(app, sandbox):
    reply = asyncio.get_running_loop().create_future()

    @app.task(attempts=1)
    async def job() -> None:
        await reply

    with pytest.raises(TaskFailed) as failed:
        await (await job.aspawn()).aresult()
    [advice] = failed.value.__cause__.__notes__
    assert "share_loop=True" in advice


def test_a_loop_that_is_closed_during_a_run_ends_after_it(loops):
    """A test that is interrupted leaves its sandbox while a task is executing."""
    spare = SpareLoop()

    async def job():
        await asyncio.to_thread(spare.close)
        await loops.note()

    spare.run(job())
    assert loops[0].is_closed()
