"""`aworkers` runs async tasks on the caller's event loop, and leaves that loop as it was, however the block ends."""

import asyncio
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import pytest

from dura import (
    AsyncContext,
    Context,
    Dura,
    DurableEngine,
    EventTimeout,
    InvalidRunState,
    InvalidValue,
    Step,
    StoreTooNew,
    TaskFailed,
)
from dura.workers.aio import async_runs
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import rows

KILLED = """
import asyncio, os, sys
from dura import AsyncContext, Dura

app = Dura(sys.argv[1])

@app.task(name="order", attempts=1)
async def order(ctx: AsyncContext):
    return [await ctx.step("pay", str, "first"), await ctx.step("ship", os._exit, 9)]

async def main():
    async with app.aworkers(1):
        await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.fixture(params=["asyncio", "uvloop"])
def new_loop(request):
    return pytest.importorskip(request.param).new_event_loop


@pytest.fixture
def run(new_loop):
    """Runs a coroutine as `asyncio.run` does, and checks that the loop has its own methods back."""

    def run(coroutine):
        with asyncio.Runner(loop_factory=new_loop) as runner:
            before = methods(loop := runner.get_loop())
            result = runner.run(coroutine)
        assert methods(loop) == before
        assert not has_pool()
        return result

    return run


@pytest.fixture
def app(path, ready_store):
    app = Dura(path)
    yield app
    app.engine.close()


@pytest.fixture
def job(app):
    @app.task
    async def job(ctx: AsyncContext) -> int:
        await asyncio.gather(ctx.step("a", asyncio.sleep, 0), ctx.step("b", int), asyncio.sleep(0.001))
        return id(asyncio.get_running_loop())

    return job


def methods(loop):
    return type(loop), {
        name: value for name, value in vars(loop).items() if name in dir(asyncio.AbstractEventLoop)
    }


def factory(loop, coroutine, **options):
    return asyncio.Task(coroutine, loop=loop, **options)


EARLIER_THREADS = set()


@pytest.fixture(autouse=True)
def note_earlier_threads():
    """The pool of an earlier test may still be ending."""
    EARLIER_THREADS.update(threading.enumerate())
    yield
    EARLIER_THREADS.clear()


def has_pool():
    return any(each.name == "dura-workers" for each in set(threading.enumerate()) - EARLIER_THREADS)


async def until(condition):
    await asyncio.to_thread(wait_until, condition)


async def finish(app, *handles):
    async with app.aworkers(1):
        return [await handle.aresult(60) for handle in handles]


async def serve(app, **options):
    async with app.aworkers(1, **options):
        await asyncio.Event().wait()


def test_the_application_keeps_its_tasks_variables_factory_and_executor(app, run):
    user = ContextVar("user", default="nobody")

    @app.task
    async def look():
        seen = user.get()
        user.set("task")
        return [seen, await asyncio.to_thread(lambda: threading.current_thread().name)]

    @app.task
    def ordinary(ctx: Context):
        return ctx.step("look", threading.get_ident)

    async def main():
        loop = asyncio.get_running_loop()
        kind = type(loop)
        loop.set_default_executor(ThreadPoolExecutor(1, "own"))
        loop.set_task_factory(factory)
        user.set("route")
        async with app.aworkers(1):
            own = asyncio.create_task(asyncio.sleep(3600))
            assert await look.spawn().aresult(60) == ["nobody", "own_0"]
            assert await ordinary.spawn().aresult(60) != threading.get_ident()
            assert (type(loop), loop.get_task_factory(), user.get()) == (kind, factory, "route")
        assert asyncio.all_tasks() == {own, asyncio.current_task()}

    run(main())


def test_two_applications_share_a_loop_and_end_in_any_order(app, job, run, tmp_path, done):
    other = Dura(tmp_path / "other.db")

    @other.task
    async def elsewhere():
        return id(asyncio.get_running_loop())

    class Client:
        async def serving(self):
            yield
            done.append(self)

    other.hook(first := Client())
    app.hook(second := Client())

    async def main():
        here, serving = id(asyncio.get_running_loop()), asyncio.create_task(serve(other))
        assert await elsewhere.spawn().aresult(60) == here
        async with app.aworkers(1):
            assert await job.spawn().aresult(60) == here
            serving.cancel()
            await asyncio.wait([serving])
            assert done == [first]
            assert await job.spawn().aresult(60) == here
        assert done == [first, second]

    run(main())
    other.engine.close()


def test_the_wrappers_of_a_library_are_kept(app, job, run):
    def wrap(loop, name):
        inner = getattr(loop, name)
        setattr(loop, name, lambda *args, **options: inner(*args, **options))
        return getattr(loop, name)

    async def main():
        earlier = wrap(loop := asyncio.get_running_loop(), "call_at")
        async with app.aworkers(1):
            later = wrap(loop, "call_soon")
        assert await finish(app, job.spawn()) == [id(loop)]
        assert (loop.call_at, loop.call_soon) == (earlier, later)
        del loop.call_at, loop.call_soon

    run(main())


def test_a_start_that_fails_or_is_cancelled_leaves_nothing(app, job, run):
    async def main():
        with pytest.raises(InvalidValue, match="concurrency"):
            await serve(app, concurrency=-1)
        starting = asyncio.create_task(serve(app))
        await asyncio.sleep(0)
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting

    run(main())


def test_a_cancelled_drain_still_lets_a_task_finish(app, run):
    began, may_end = asyncio.Event(), asyncio.Event()

    @app.task
    async def slow():
        began.set()
        await may_end.wait()

    async def main():
        handle, serving = slow.spawn(), asyncio.create_task(serve(app, grace=3600))
        await began.wait()
        for _ in range(5):
            assert serving.cancel()
            await asyncio.sleep(0)
        may_end.set()
        await asyncio.wait([serving])
        assert (serving.cancelled(), handle.status()) == (True, "completed")

    run(main())


@pytest.mark.parametrize("raised", [StoreTooNew, KeyError])
def test_the_failure_of_the_pool_is_raised_unless_the_block_has_its_own(tmp_path, raised):
    app = Dura(path := tmp_path / "newer.db")

    @app.task
    async def job():
        pass

    async def main():
        before = methods(asyncio.get_running_loop())
        with pytest.raises(raised):
            await upgrade()
        assert methods(asyncio.get_running_loop()) == before

    async def upgrade():
        async with app.aworkers(1):
            rows(path, "UPDATE state SET value = '99' WHERE namespace = 'dura.schema' AND key = 'version'")
            await until(lambda: not has_pool())
            if raised is KeyError:
                raise KeyError

    asyncio.run(main())


def test_a_run_that_outlives_the_block_is_still_given_back(app, run, monkeypatch):
    monkeypatch.setattr(async_runs, "_CANCEL_SECONDS", 0.2)
    began, may_end = asyncio.Event(), asyncio.Event()

    async def stubborn():
        began.set()
        try:
            await may_end.wait()
        finally:
            await may_end.wait()

    @app.task(attempts=1)
    async def slow(ctx: AsyncContext):
        await ctx.step("first", int)
        await ctx.step("stubborn", stubborn)
        return await ctx.step("last", int)

    async def main():
        handle = slow.spawn()
        async with app.aworkers(1, grace=0):
            await began.wait()
        may_end.set()
        assert await finish(app, handle) == [0]

    run(main())


@pytest.mark.parametrize("task_factory", [None, factory])
def test_cancelling_all_asyncio_tasks_costs_no_attempt_and_cancels_no_step(app, run, done, task_factory):
    """`asyncio.run` does that at its end, in the order of a set."""

    async def work():
        done.append("began")
        if len(done) <= 12:
            await asyncio.Event().wait()
        return 1

    @app.task(attempts=1)
    async def order(ctx: AsyncContext, shape: int):
        if shape == 0:
            return await work()
        if shape == 1:
            return await ctx.step(Step("a", attempts=1), work)
        return sum(await asyncio.gather(*(ctx.step(Step(name, attempts=1), work) for name in "ab")))

    async def main():
        asyncio.get_running_loop().set_task_factory(task_factory)
        serving = asyncio.create_task(serve(app))
        await until(lambda: len(done) == 12)
        return serving

    handles = [order.spawn(shape) for shape in [0, 1, 2] * 3]
    run(main())
    assert run(finish(app, *handles)) == [1, 1, 2] * 3


def test_a_run_whose_asyncio_task_is_cancelled_before_it_begins_is_not_lost(app, job, run):
    async def main():
        async with app.aworkers(1):
            handle = job.spawn()
            while not (others := asyncio.all_tasks() - {asyncio.current_task()}):
                await asyncio.sleep(0)
            for each in others:
                each.cancel()
            assert await handle.aresult(60) == id(asyncio.get_running_loop())

    run(main())


@pytest.mark.parametrize("in_step", [False, True])
def test_ctrl_c_inside_a_task_ends_the_program_and_costs_no_attempt(app, run, done, in_step):
    async def work():
        done.append("began")
        if len(done) == 1:
            signal.default_int_handler(signal.SIGINT, None)
        return 1

    @app.task(attempts=1)
    async def order(ctx: AsyncContext):
        return await (ctx.step(Step("a", attempts=1), work) if in_step else work())

    handle = order.spawn()
    with pytest.raises(KeyboardInterrupt):
        run(finish(app, handle))
    assert run(finish(app, handle)) == [1]


def test_a_pool_stops_if_its_loop_is_closed(app, job, new_loop, caplog):
    loop, block = new_loop(), app.aworkers(1)
    loop.run_until_complete(block.__aenter__())
    handle = job.spawn()
    wait_until(lambda: handle.status() == "running")
    loop.close()
    wait_until(lambda: not has_pool())
    assert handle.status() == "pending"
    assert "the event loop was closed" in caplog.text
    asyncio.run(block.__aexit__(None, None, None))


def test_a_task_that_blocks_the_loop_is_named_and_keeps_its_lease(app, path, run):
    app.use(DurableEngine(path, clock=(clock := ManualClock())))

    def lease():
        return rows(path, "SELECT claim_expires_at FROM runs")

    @app.task(attempts=1)
    async def blocks(ctx: AsyncContext):
        before = lease()
        clock.advance(60)
        wait_until(lambda: lease() != before)
        wait_until(lambda: ctx.task_id in str(rows(path, "SELECT blocked FROM dura_pools")))
        return "ended"

    assert run(finish(app, blocks.spawn())) == ["ended"]


def test_sys_exit_only_fails_its_task_which_can_be_requeued(app, run, done):
    async def leave():
        return done or sys.exit(3)

    @app.task(attempts=1)
    async def leaves():
        return await asyncio.create_task(leave())

    async def main():
        async with app.aworkers(1):
            handle = leaves.spawn()
            with pytest.raises(TaskFailed, match="SystemExit"):
                await handle.aresult(60)
            done.append("mended")
            app.engine.requeue_task(handle.task_id)
            assert await handle.aresult(60) == ["mended"]

    run(main())


def test_only_the_awaited_forms_wait_and_a_cancelled_task_undoes_its_steps(app, run, done):
    @app.task
    async def order(ctx: AsyncContext):
        async def ship():
            ctx.publish("shipping")
            await asyncio.Event().wait()

        ctx.on_failure("refund", done.append, "refund")
        await ctx.step("ship", ship)

    async def main():
        async with app.aworkers(1):
            handle = order.spawn()
            with pytest.raises(InvalidRunState, match="aresult"):
                handle.result(60)
            with pytest.raises(InvalidRunState, match="astream"):
                list(handle.stream())
            with pytest.raises(EventTimeout):
                handle.result(0)
            async for _ in handle.astream():
                handle.cancel()
            assert (handle.status(), done) == ("cancelled", ["refund"])

    run(main())


def test_a_task_resumes_after_its_process_has_died(app, path):
    @app.task(name="order", attempts=1)
    async def order(ctx: AsyncContext):
        return [await ctx.step("pay", str, "second"), await ctx.step("ship", str, "second")]

    handle = order.spawn()
    assert forked.run([sys.executable, "-c", KILLED, str(path)], timeout=120).returncode == 9
    rows(path, "UPDATE runs SET claim_expires_at = available_at")
    assert asyncio.run(finish(app, handle)) == [["first", "second"]]


def test_no_pool_starts_in_a_sandbox(sandbox):
    app = Dura("app.db")

    @app.task
    async def job():
        return 1

    async def main():
        async with app.aworkers():
            assert not has_pool()
            return await job.spawn().aresult()

    assert asyncio.run(main()) == 1


def test_the_advice_for_an_object_of_another_loop_works(app, path):
    async def main():
        loop = asyncio.get_running_loop()

        @app.task(attempts=1)
        async def waits():
            answer = loop.create_future()
            if loop is asyncio.get_running_loop():
                loop.call_soon(answer.set_result, 1)
            return await answer

        with app.workers(1), pytest.raises(TaskFailed, match="attached to a different loop"):
            waits.spawn().result(60)
        assert "async with app.aworkers():" in str(rows(path, "SELECT failure_reason FROM runs"))
        assert await finish(app, waits.spawn()) == [1]

    asyncio.run(main())
