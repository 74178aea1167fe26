"""Awaited calls have threads of their own. Concurrent ones share a thread and a commit, and nothing else."""

import asyncio
import gc
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass

import pytest

from dura import (
    AsyncContext,
    CommitUnknown,
    DamagedValue,
    Dura,
    DurableEngine,
    KeyConflict,
    NotStorable,
    StoreBusy,
    TaskFailed,
    TaskNotFound,
)
from dura.app import application
from dura.app.client import run_off_loop, spawn_batcher
from dura.store.queries.engine_queries import ended
from support.processes.waiting import wait_until

pytestmark = pytest.mark.server

tenant = ContextVar("tenant", default="nobody")


@dataclass
class Receipt:
    def __post_init__(self):
        self.thread = threading.get_ident()


FORKS = """
import asyncio, os, selectors, sys
from dura import Dura

app = Dura(sys.argv[1])
job = app.task(name="job")(lambda: None)

async def burst():
    await asyncio.gather(*(job.aspawn() for _ in range(5)))

loop = asyncio.SelectorEventLoop(selectors.SelectSelector())  # A child inherits no kqueue.
loop.run_until_complete(burst())
if os.fork() == 0:
    loop.run_until_complete(burst())
    os._exit(0)
os.wait()
print(len(loop.run_until_complete(app.afind())))
"""


@pytest.fixture
def real(ready_store, real):
    return real


@pytest.fixture
def double(real):
    @real.task
    def double(number: int) -> int:
        return 2 * number

    return double


@pytest.fixture
def never_slow(monkeypatch):
    """The calls of a `gather` form one batch, however slow the machine is."""
    monkeypatch.setattr(spawn_batcher, "_SLOW_SECONDS", 3600)


def gathered(*calls):
    async def main():
        return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run(main())


@contextmanager
def locked(app, task):
    """Another thread holds the key and the event `held`, and in a file the write lock."""
    transaction = app.transaction()
    with ThreadPoolExecutor(1) as other:
        tx = other.submit(transaction.__enter__).result()
        try:
            other.submit(tx.spawn, task.options(key="held"), 0).result()
            other.submit(tx.emit, "held").result()
            yield
        finally:
            other.submit(transaction.__exit__, None, None, None).result()


def test_no_awaited_call_needs_the_default_executor(real):
    @real.task
    async def order(ctx: AsyncContext) -> list:
        ctx.publish("begun")
        return [await ctx.ask("agree", "Ship?"), await ctx.wait_for_event("paid", "paid")]

    async def main():
        asyncio.get_running_loop().set_default_executor(refusing := ThreadPoolExecutor(1))
        refusing.shutdown()
        handle = await order.options(key="o1").aspawn()
        wait_until(real.engine.open_questions)
        assert await handle.asend("hello")
        await real.aanswer(handle, True, by="ada")
        assert [await real.aemit("paid", 42), await real.aemit("paid", 43)] == [True, False]
        assert await (await order.ahandle(key="o1")).aresult() == [True, 42]
        assert [item.value async for item in handle.astream()] == ["begun"]
        await handle.acancel()
        assert await handle.astatus() == "completed"
        infos = [await real.ainfo(handle.task_id), await handle.ainfo(), *await real.afind()]
        assert [info.result for info in infos] == [[True, 42]] * 3

    with real.workers(1):
        asyncio.run(main())


@pytest.mark.parametrize("kind", ["asyncio", "uvloop"])
@pytest.mark.parametrize("is_shut_down", [True, False])
def test_the_threads_end_with_their_loop(real, double, done, kind, is_shut_down):
    real.joined = lambda: done.append(threading.current_thread())
    new_loop = pytest.importorskip(kind).new_event_loop
    if is_shut_down:
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(double.aspawn(1))
    else:
        loop = new_loop()
        loop.run_until_complete(double.aspawn(1))
        loop.close()
        del loop
        wait_until(lambda: gc.collect() >= 0 and not done[0].is_alive())
    assert not done[0].is_alive()


@pytest.mark.posix(reason="It forks.")
def test_a_forked_child_gets_new_threads_and_an_open_loop_does_not_hold_up_the_exit(tmp_path):
    command = [sys.executable, "-c", FORKS, tmp_path / "store.db"]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "10\n"


@pytest.mark.parametrize(
    "call",
    [lambda handle: handle.aresult(), lambda handle: anext(handle.astream())],
    ids=["aresult", "astream"],
)
def test_a_first_wait_opens_the_store_off_the_loop(real, done, monkeypatch, call):
    monkeypatch.setattr(
        application, "_open_store", lambda _: done.append(threading.get_ident()) or real.engine
    )
    job = Dura(real.path).task(name="job")(lambda: None)
    [error] = gathered(call(job.handle("unknown")))
    assert isinstance(error, TaskNotFound)
    assert done[0] != threading.get_ident()


def test_a_replay_gets_the_first_answers_of_awaited_writes(app, sandbox, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        done.append(await asyncio.gather(app.aemit("e"), app.aemit("e"), ctx.apatched("vat")))
        await ctx.sleep("pause", 60)

    job.spawn()
    sandbox.advance(61)
    assert done == [[True, False, True]] * 2


def test_aemit_returns_in_the_finally_block_of_a_run_that_has_ended(app, sandbox, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        try:
            await ctx.sleep("pause", 60)
        finally:
            done.append(await app.aemit("left"))

    job.spawn()
    sandbox.advance(61)
    assert done == [False, True]


@pytest.mark.usefixtures("never_slow")
def test_each_awaited_call_gets_its_own_error_from_a_busy_store(tmp_path):
    app = Dura(tmp_path / "store.db")
    DurableEngine(app.path).close()
    app.use(DurableEngine(app.path, busy_timeout_ms=20))
    job = app.task(name="job")(lambda number: None)
    with locked(app, job):
        errors = gathered(app.aemit("e"), *map(job.aspawn, range(3)))
    app.engine.close()
    assert len(set(errors)) == 4
    assert all(isinstance(each, StoreBusy) and each.path for each in errors)


@pytest.mark.usefixtures("never_slow")
def test_concurrent_spawns_share_a_commit(real, double, done, monkeypatch):
    place = spawn_batcher.insert_tasks
    monkeypatch.setattr(
        spawn_batcher, "insert_tasks", lambda tx, tasks: done.append(len(tasks)) or place(tx, tasks)
    )
    monkeypatch.setattr(spawn_batcher, "_MAX_BATCH_CALLS", 8)
    handles = gathered(*map(double.aspawn, range(12)))
    assert [each.info().params["number"] for each in handles] == list(range(12))
    assert done == [8, 4]


@pytest.mark.usefixtures("never_slow")
def test_each_caller_gets_its_own_result_or_error(real, double):
    real.task(name="other")(lambda: None).options(key="taken").spawn()
    taken = double.options(key="taken")
    *handles, unfit, conflict = gathered(*map(double.aspawn, [0, 1, 2, 3, "4"]), taken.aspawn(5))
    assert (type(unfit), type(conflict), len(real.find(name="double"))) == (NotStorable, KeyConflict, 4)
    handles[3].cancel()
    with real.workers(1):
        for _ in range(2):  # The second time, all have ended.
            *results, failed, unknown = gathered(*(each.aresult() for each in [*handles, double.handle("x")]))
            assert (results, type(failed), type(unknown)) == ([0, 2, 4], TaskFailed, TaskNotFound)


def test_the_results_of_a_loop_share_their_queries(real, double, done, monkeypatch):
    handles = [double.spawn(number) for number in range(20)]
    with real.workers(1):
        handles[-1].result()
    monkeypatch.setattr(run_off_loop, "ended", lambda *args, **how: done.append(1) or ended(*args, **how))
    assert gathered(*(each.aresult(0) for each in handles)) == list(range(0, 40, 2))
    assert done == [1]


@pytest.mark.sqlite
@pytest.mark.parametrize("damage", ["CAST(x'ff22' AS TEXT)", "'{'"])
def test_a_damaged_result_fails_only_its_own_caller(real, double, damage):
    handles = [double.spawn(number) for number in range(3)]
    with real.workers(1):
        handles[-1].result()
    sql = f"UPDATE tasks SET completed_payload = {damage} WHERE task_id = ?"
    real.engine.database.write(lambda tx: tx.changes(sql, (handles[0].task_id,)))
    damaged, *results = gathered(*(each.aresult() for each in handles))
    real.engine.database.write(lambda tx: tx.changes(sql.replace(damage, "'0'"), (handles[0].task_id,)))
    assert (type(damaged), results) == (DamagedValue, [2, 4])


def test_an_id_that_the_store_refuses_fails_only_its_own_caller(real, double):
    handle = double.spawn(1)
    with real.workers(1):
        handle.result()
    refused, result = gathered(double.handle("a\0b").aresult(), handle.aresult())
    assert (isinstance(refused, NotStorable | TaskNotFound), result) == (True, 2)


def test_a_result_of_the_applications_class_or_a_large_one_is_loaded_off_the_loop(real):
    @real.task
    def receipt() -> Receipt:
        return Receipt()

    large = real.task(name="large")(lambda: "x" * 100_000)
    with real.workers(1):
        loaded, text = gathered(receipt.spawn().aresult(), large.spawn().aresult())
    assert (loaded.thread != threading.get_ident(), len(text)) == (True, 100_000)


@pytest.mark.usefixtures("never_slow")
def test_a_commit_whose_outcome_is_unknown_is_not_repeated(real, double, monkeypatch):
    def lose_reply(requests, meanwhile):
        [request] = requests
        real.engine.database.write(request.operation, request.argument)
        request.error = CommitUnknown("the reply was lost")

    monkeypatch.setattr(real.engine.database, "try_writes", lose_reply)
    errors = gathered(*map(double.aspawn, range(3)))
    assert (list(map(type, errors)), len(real.find())) == ([CommitUnknown] * 3, 3)


@pytest.mark.usefixtures("never_slow")
@pytest.mark.parametrize("has_hook", [False, True])
def test_the_code_of_each_caller_sees_its_own_context_variables(real, has_hook):
    seen = []
    real.joined = lambda: seen.append(tenant.get())

    class Tenants:
        def spawning(self, spawn):
            spawn.meta["tenant"] = tenant.get()
            yield

    @real.task
    def job(name: str) -> None:
        pass

    async def request(name):
        tenant.set(name)
        return (await (await job.aspawn(name)).ainfo()).meta

    if has_hook:
        real.hook(Tenants())
    assert gathered(*map(request, "abcd")) == [{"tenant": name} if has_hook else {} for name in "abcd"]
    assert sorted(seen) == list("abcd")


@pytest.mark.parametrize("slow", [0, 1, 3])
def test_a_caller_that_hangs_and_is_cancelled_holds_up_nobody(real, double, slow):
    release = threading.Event()

    def joined():
        if tenant.get() == slow:
            release.wait()

    real.joined = joined

    async def request(number):
        tenant.set(number)
        await double.aspawn(number)

    async def main():
        calls = [asyncio.create_task(request(number)) for number in range(4)]
        hanging = calls.pop(slow)
        try:
            await asyncio.gather(*calls)
            assert hanging.cancel()
            await request(4)
        finally:
            release.set()
        with suppress(asyncio.CancelledError):
            await hanging

    asyncio.run(main())
    assert {each.params["number"] for each in real.find()} | {slow} == set(range(5))


def test_a_locked_key_holds_up_only_its_own_caller(real, double, server, path):
    if server is None:
        pytest.skip("A file has one lock for all writers.")
    real.engine.close()
    real.use(DurableEngine(path, busy_timeout_ms=600_000))

    async def main():
        with locked(real, double):
            calls = [
                asyncio.create_task(double.options(key=key).aspawn(0)) for key in ("a", "b", "held", "c")
            ]
            waiting = calls.pop(2)
            assert all(each.created for each in await asyncio.gather(*calls))
            assert not waiting.done()
        assert not (await waiting).created

    asyncio.run(main())


def test_aspawn_calls_a_wrapper_of_spawn(double, monkeypatch):
    monkeypatch.setattr(type(double), "spawn", lambda _, number: -number)
    assert gathered(*map(double.aspawn, range(3))) == [0, -1, -2]


@pytest.mark.parametrize("count", [1, 3])
def test_spawns_in_the_background_are_stored_although_their_loop_ends(real, double, count):
    async def view():
        return [asyncio.create_task(double.aspawn(number)) for number in range(count)]

    assert all(call.cancelled() for call in asyncio.run(view()))
    assert len(real.find()) == count
