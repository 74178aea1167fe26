"""With `share_loop`, a sandbox runs async tasks on the loop of `aworkers`."""

import asyncio
import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager

import pytest
from anyio.from_thread import start_blocking_portal

from dura import AsyncContext, Dura, EngineError, TaskFailed
from dura.testing import ReplayDiverged, Sandbox
from dura.workers import sandbox_loops


@pytest.fixture
def app(tmp_path):
    yield Dura(tmp_path / "real.db")
    assert not (tmp_path / "real.db").exists()


class Loops(list):
    async def note(self) -> None:
        await asyncio.sleep(0)
        self.append(asyncio.get_running_loop())


@pytest.fixture
def loops():
    return Loops()


@pytest.fixture
def job(app, loops):
    @app.task(attempts=1)
    async def job(ctx: AsyncContext) -> str:
        await ctx.step("note", loops.note)
        ctx.publish(1)
        return "done"

    return job


@pytest.fixture
def hanging(app):
    """A task whose step hangs the first time, and the event that it then sets."""
    begun = asyncio.Event()

    async def hang_once() -> None:
        if not begun.is_set():
            begun.set()
            await asyncio.Event().wait()

    @app.task(attempts=1)
    async def hang(ctx: AsyncContext) -> int:
        await ctx.step("hang", hang_once)
        return ctx.attempt

    return hang, begun


@asynccontextmanager
async def shared(app, **options):
    with Sandbox(share_loop=True, **options) as sandbox:
        async with app.aworkers():
            yield sandbox


@contextmanager
def server_thread(app):
    """Open `aworkers` as a `TestClient` does, and yield its loop."""
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(app.aworkers()):
        yield portal.call(asyncio.get_running_loop)


async def test_awaited_calls_run_tasks_on_the_loop_of_the_test(app, job, loops):
    async with shared(app) as sandbox:
        jobs = [await job.aspawn() for _ in range(3)]
        assert await asyncio.gather(*(each.aresult() for each in jobs)) == ["done"] * 3
        assert [item.value async for item in (await job.aspawn()).astream()] == [1]
        await job.aspawn()
        await job.options(delay="1d").aspawn()
        assert (await sandbox.adrain(), await sandbox.aadvance(days=1)) == (1, 1)
        sandbox.immediate = True
        await job.aspawn()
    assert loops == [asyncio.get_running_loop()] * 7


async def test_commit_of_an_async_session_runs_the_task_there(app, job, loops):
    alchemy = pytest.importorskip("sqlalchemy.ext.asyncio")
    database = alchemy.create_async_engine("sqlite+aiosqlite://")
    async with shared(app, immediate=True), alchemy.AsyncSession(database) as session, session.begin():
        await app.using(session).aspawn(job)
    await database.dispose()
    assert loops == [asyncio.get_running_loop()]


async def test_without_the_option_the_sandbox_keeps_its_own_loop(app, job, loops):
    with Sandbox() as sandbox:
        async with app.aworkers():
            await job.aspawn()
            assert await sandbox.adrain() == 1
            job.spawn().result()
    assert loops[0] is loops[1] is not asyncio.get_running_loop()


@pytest.mark.parametrize("immediate", [False, True])
async def test_after_a_plain_call_the_sandbox_stays_on_its_own_loop(app, job, loops, immediate):
    async with shared(app, immediate=immediate):
        job.spawn().result()
        await (await job.aspawn()).aresult()
    assert loops[0] is loops[1] is not asyncio.get_running_loop()


async def test_task_awaits_another(app, job, loops):
    @app.task(attempts=1)
    async def parent(ctx: AsyncContext) -> str:
        return await (await job.aspawn()).aresult()

    async with shared(app):
        assert await (await parent.aspawn()).aresult() == "done"
    assert loops == [asyncio.get_running_loop()]


@pytest.mark.parametrize("state", ["failed", "cancelled"])
async def test_retry_and_undo_after_a_deadline_or_a_cancellation(app, loops, state):
    async def fail_once() -> None:
        await loops.note()
        if len(loops) == 1:
            raise ConnectionError

    @app.task(deadline="1h")
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", fail_once)
        await ctx.on_failure("refund", loops.note)
        await ctx.wait_for_event("shipped")

    async with shared(app) as sandbox:
        placed = await order.aspawn()
        await sandbox.aadvance("10m")
        if state == "cancelled":
            await placed.acancel()
        await sandbox.aadvance("1h")
        assert await placed.astatus() == state
    assert loops == [asyncio.get_running_loop()] * 3


async def test_timeout_ends_a_task(app):
    @app.task(attempts=1, timeout=0.01)
    async def slow() -> None:
        await asyncio.Event().wait()

    async with shared(app):
        with pytest.raises(TaskFailed, match="Timeout"):
            await (await slow.aspawn()).aresult()


async def test_cancelled_drain_hands_its_task_back(app, hanging):
    hang, begun = hanging
    async with shared(app) as sandbox:
        handle = await hang.aspawn()
        draining = asyncio.create_task(sandbox.adrain())
        await begun.wait()
        draining.cancel()
        with pytest.raises(asyncio.CancelledError):
            await draining
        assert await handle.astatus() == "pending"
        assert await handle.aresult() == 1


async def test_end_of_the_block_hands_a_task_back(app, hanging):
    hang, begun = hanging
    with Sandbox(share_loop=True) as sandbox:
        async with app.aworkers():
            handle = await hang.aspawn()
            draining = asyncio.create_task(sandbox.adrain())
            await begun.wait()
        with pytest.raises(EngineError, match="returned to the queue, because the `aworkers` block"):
            await draining
        assert await handle.aresult() == 1


def test_loop_that_closes_hands_a_task_back(app, hanging):
    hang, begun = hanging

    async def leave_the_block_open():
        await block.__aenter__()
        draining = thread.submit(sandbox.drain)
        await begun.wait()
        return draining

    with Sandbox(share_loop=True) as sandbox, ThreadPoolExecutor(1) as thread:
        handle, block = hang.spawn(), app.aworkers()
        with pytest.raises(EngineError, match="its event loop has ended"):
            asyncio.run(leave_the_block_open()).result()
        assert handle.result() == 1


async def test_drain_that_outlasts_its_sandbox_leaves_the_real_store_alone(app, job):
    async with shared(app) as sandbox:
        await job.aspawn()
        draining = sandbox.adrain()
    with pytest.raises(EngineError, match="the sandbox was closed"):
        await draining


async def test_loop_that_waits_for_the_draining_thread_is_reported(app, job, loops, monkeypatch):
    async with shared(app) as sandbox:
        await job.aspawn()
        with monkeypatch.context() as patch, ThreadPoolExecutor(1) as thread:
            patch.setattr(sandbox_loops, "_PATIENCE_SECONDS", 0)
            with pytest.raises(EngineError, match=r"is blocked.*to_thread"):
                thread.submit(sandbox.drain).result()
        await asyncio.to_thread(sandbox.drain)
    assert loops == [asyncio.get_running_loop()]


def test_each_sandbox_opens_the_hooks_again(app, job, loops):
    events = []

    class Client:
        async def serving(self):
            events.append(("open", asyncio.get_running_loop()))
            yield
            events.append(("close", asyncio.get_running_loop()))

    app.hook(Client())
    with Sandbox(), server_thread(app) as loop:
        for _ in range(2):
            with Sandbox(share_loop=True):
                assert job.spawn().result() == job.spawn().result() == "done"
    assert events == [("open", loop), ("close", loop)] * 2
    assert loops == [loop] * 4


@pytest.mark.parametrize(("read", "finding"), [(itertools.count().__next__, "Before"), (time.time, "clock")])  # noqa: TID251
def test_check_replay_follows_the_task_to_that_loop(app, job, loops, read, finding):
    @app.task
    async def unsteady(ctx: AsyncContext) -> None:
        await ctx.step("first", loops.note)
        await ctx.step("second", str, read())

    with Sandbox(share_loop=True) as sandbox, server_thread(app) as loop:
        assert sandbox.check_replay(job).result() == "done"
        with pytest.raises(ReplayDiverged, match=finding):
            sandbox.check_replay(unsteady)
    assert set(loops) == {loop}
