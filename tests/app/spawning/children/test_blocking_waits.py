"""A task without a context waits for another task where it is, and lends what it occupies."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from contextvars import copy_context
from functools import wraps
from itertools import accumulate

import pytest

from dura import (
    Context,
    EventTimeout,
    GiveUp,
    Limit,
    RetryStrategy,
    TaskFailed,
    run_worker,
    run_workers,
)
from dura.app.execution.failures import timeouts
from dura.cli import main
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems
from dura.monitor.task import diagnose_running
from dura.monitor.task.explain import task_sentence
from dura.monitor.task.header import summary
from dura.records import Want
from dura.store.claims.claim import current
from dura.workers import lending, pool
from support.processes.waiting import wait_until
from support.stores.stores import rows

BOUND = 4

both_kinds = pytest.mark.parametrize("is_async", [False, True], ids=["ordinary", "async"])


@pytest.fixture(params=["app", "real"], ids=["sandbox", "workers"])
def either(request, server):
    app = request.getfixturevalue(request.param)
    return app, (lambda: app.workers(1, concurrency=1)) if request.param == "real" else nullcontext


@pytest.fixture
def low_bound(monkeypatch):
    for module in (lending, diagnose_running):
        monkeypatch.setattr(module, "MAX_WAITING_THREADS", BOUND)
        monkeypatch.setattr(module, "MAX_WAITING_ASYNC_TASKS", BOUND)


class Gauge:
    """Counts the code that is inside `with gauge():` at once."""

    def __init__(self):
        self.now, self.most, self._lock = 0, 0, threading.Lock()

    @contextmanager
    def __call__(self):
        with self._lock:
            self.now += 1
            self.most = max(self.most, self.now)
        try:
            yield
        finally:
            with self._lock:
                self.now -= 1

    def work(self):
        with self():
            threading.Event().wait(0.002)


def parent_of(app, child, is_async, around=nullcontext, work=lambda: None, name="parent", **options):
    """Define a task that waits for `child(number)` inside `around()`, and calls `work` before and after."""

    def ordinary(number: int = 0) -> int:
        work()
        with around():
            result = child.spawn(number).result()
        work()
        return result

    async def awaiting(number: int = 0) -> int:
        work()
        with around():
            result = await (await child.aspawn(number)).aresult()
        work()
        return result

    return app.task(name=name, **options)(awaiting if is_async else ordinary)


def double_of(app, work=lambda: None, **options):
    @app.task(name="double", **options)
    def double(number: int) -> int:
        work()
        return 2 * number

    return double


def spawn_all(app, task, count):
    with app.transaction() as tx:
        return [tx.spawn(task, number) for number in range(count)]


def waiting(app):
    """The number of waits that running tasks are in."""
    sql = (
        "SELECT count(*) FROM waits w JOIN runs r ON r.run_id = w.run_id AND r.claim_token = w.blocking_claim"
    )
    return rows(app.engine.db_path, f"{sql} WHERE r.state = 'running'")[0][0]


def tasks_named(app, name):
    return rows(app.engine.db_path, f"SELECT count(*) FROM tasks WHERE task_name = '{name}'")[0][0]


@contextmanager
def lone_worker(app):
    stop = threading.Event()
    with ThreadPoolExecutor(1) as thread:
        call = thread.submit(run_worker, app.engine, handlers=app.handlers(), worker_id="w", stop_event=stop)
        try:
            yield call
        finally:
            stop.set()
    call.result()


def said(capsys, *words):
    capsys.readouterr()
    main(list(words))
    return " ".join(capsys.readouterr().out.split())


# --- the function is called once ----------------------------------------------------------------------------


@both_kinds
def test_a_function_that_takes_rows_and_waits_for_each_runs_once(either, is_async):
    app, workers = either
    double, orders, prices = double_of(app), [1, 2, 3], {}

    def ordinary() -> None:
        while orders:
            order = orders.pop(0)
            prices[order] = double.spawn(order).result()

    async def awaiting() -> None:
        while orders:
            order = orders.pop(0)
            prices[order] = await (await double.aspawn(order)).aresult()

    job = app.task(awaiting if is_async else ordinary)
    with workers():
        job.spawn().result(60)
    assert (prices, tasks_named(app, "double")) == ({1: 2, 2: 4, 3: 6}, 3)


def test_a_lone_worker_calls_a_waiting_function_once_and_one_function_at_a_time(real, done):
    executing = Gauge()
    inner = parent_of(real, double_of(real, executing.work), False, work=executing.work, name="inner")
    outer = parent_of(real, inner, False, lambda: nullcontext(done.append("began")), executing.work)
    handles = spawn_all(real, outer, 5)
    with lone_worker(real):
        assert [each.result(60) for each in handles] == [0, 2, 4, 6, 8]
    assert (done, executing.most) == (["began"] * 5, 1)


def test_a_lone_worker_outlives_a_cancelled_wait_and_returns_a_waiting_task_at_its_stop(real, monkeypatch):
    monkeypatch.setattr(pool, "SHUTDOWN_GRACE_SECONDS", 0)
    job = parent_of(real, double_of(real).options(delay="1h"), is_async=False, around=(waits := Gauge()))
    with lone_worker(real) as call:
        first = job.spawn(1)
        wait_until(lambda: waiting(real))
        first.cancel()
        wait_until(lambda: not waits.now)
        second = job.spawn(2)
        wait_until(lambda: waiting(real))
        assert not call.done()
    assert (second.status(), waits.now) == ("pending", 0)


def test_async_children_use_the_loop_of_their_gathering_parent_and_others_the_usual_thread(either, done):
    app, workers = either

    @app.task
    async def fetch(number: int) -> int:
        done.append(asyncio.get_running_loop())
        return number

    threads = []
    double = double_of(app, lambda: threads.append(threading.current_thread()))

    @app.task
    async def job() -> list[int]:
        done.append(asyncio.get_running_loop())
        handles = [await task.aspawn(number) for number in range(3) for task in (fetch, double)]
        return await asyncio.gather(*(each.aresult() for each in handles))

    with workers():
        assert job.spawn().result(60) == [0, 0, 1, 2, 2, 4]
    assert (len(done), len(set(done))) == (4, 1)
    assert workers is not nullcontext or set(threads) == {threading.current_thread()}


def test_a_coroutine_behind_an_ordinary_decorator_waits_without_blocking_the_loop(either):
    app, workers = either

    @app.task
    async def fetch() -> int:
        return 7

    async def job() -> int:
        return await (await fetch.aspawn()).aresult()

    task = app.task(wraps(job)(lambda: job()))
    with workers():
        assert task.spawn().result(60) == 7


def test_threads_of_one_function_wait_at_the_same_time(real):
    double = double_of(real)

    @real.task
    def job() -> list[int]:
        handles = [double.spawn(number) for number in range(6)]
        with ThreadPoolExecutor(4) as threads:
            futures = [threads.submit(copy_context().run, each.result) for each in [*handles, handles[0]]]
        return [each.result() for each in futures]

    with real.workers(1):
        assert job.spawn().result(60) == [0, 2, 4, 6, 8, 10, 0]


@both_kinds
def test_the_failure_of_a_child_is_raised_in_the_function(either, done, is_async):
    app, workers = either

    @app.task
    def refuse(number: int) -> int:
        raise GiveUp("no")

    job = parent_of(app, refuse, is_async, work=lambda: done.append("began"), attempts=1)
    with workers(), pytest.raises(TaskFailed, match="refuse"):
        job.spawn().result(60)
    assert done == ["began"]


def test_a_function_may_poll_with_timeouts_and_stores_none_of_them(real, clock, done):
    later = double_of(real).options(delay="1h")

    @real.task
    def job() -> int:
        child = later.spawn(4)
        while True:
            with suppress(EventTimeout):
                return child.result(timeout="25m")
            done.append("timed out")

    with real.workers(1):
        handle = job.spawn()
        for polls in range(3):
            wait_until(lambda polls=polls: len(done) == polls and waiting(real))
            clock.advance(25 * 60 if polls < 2 else 10 * 60)
        assert handle.result(60) == 8
    assert done == ["timed out"] * 2
    assert len(rows(real.engine.db_path, "SELECT 1 FROM checkpoints")) == 2


def test_an_async_function_that_cancels_its_wait_goes_on_with_its_slots(real):
    later = double_of(real).options(delay="1h")

    @real.task(limit=Limit("api", 1, only_running=True))
    async def job() -> list[int]:
        wait = asyncio.ensure_future((await later.aspawn(1)).aresult())
        await asyncio.to_thread(wait_until, lambda: waiting(real))
        wait.cancel()
        await asyncio.wait([wait])
        sql = (
            "SELECT count(*) FROM tasks WHERE has_place = 1 UNION ALL SELECT count(awaited) FROM checkpoints"
        )
        return [count for (count,) in await asyncio.to_thread(rows, real.engine.db_path, sql)]

    with real.workers(1, concurrency=1):
        assert [job.spawn().result(60) for _ in range(2)] == [[1, 0]] * 2


def test_a_task_that_fails_in_line_for_its_slot_keeps_its_backoff(real, clock, done):
    limit, has_slot, go = Limit("api", 1, only_running=True), threading.Event(), threading.Event()
    double = double_of(real, lambda: has_slot.wait(60))
    other = real.task(name="other", limit=limit)(lambda: has_slot.set() or go.wait(60))
    in_line = (
        "SELECT 1 FROM waits JOIN runs USING (run_id) WHERE step_name = 'dura.limit' AND state = 'running'"
    )

    async def refuse():
        await asyncio.to_thread(wait_until, lambda: rows(real.engine.db_path, in_line))
        raise ConnectionError

    @real.task(limit=limit, retry=RetryStrategy(kind="fixed", base_seconds=3600))
    async def job() -> None:
        done.append(await other.aspawn())
        if len(done) == 1:
            await asyncio.gather((await double.aspawn(1)).aresult(), refuse())

    with real.workers(2):
        handle = job.spawn()
        wait_until(lambda: handle.status() == "sleeping")
        go.set()
        done[0].result(60)
        assert handle.status() == "sleeping"
        clock.advance(7200)
        handle.result(60)


def test_a_task_that_would_wait_for_its_own_slot_fails(either):
    app, workers = either
    job = parent_of(app, double_of(app, limit=Limit("one")), is_async=False, limit=Limit("one"))
    with workers(), pytest.raises(TaskFailed, match="holds the only slot"):
        job.spawn().result(60)


def test_a_sandbox_calls_the_function_again_with_its_children_if_one_needs_the_clock(sandbox, app, caplog):
    double = double_of(app)

    @app.task
    def job() -> list[int]:
        first = double.spawn(1).result()
        slow = double.options(delay="2h").spawn(2)
        with suppress(EventTimeout):
            return [slow.result("1h")]
        return [first, slow.result(), double.options(delay="1h").spawn(3).result()]

    handle = job.spawn()
    sandbox.drain()
    assert (handle.status(), "will start again" in caplog.text) == ("sleeping", True)
    sandbox.advance("3h")
    assert (handle.result(), tasks_named(app, "double")) == ([2, 4, 6], 3)


@both_kinds
@pytest.mark.parametrize("orders", [[1], [1, 2, 3]], ids=["last row", "further rows"])
def test_a_sandbox_fails_a_function_that_does_not_come_back_to_its_child(sandbox, app, is_async, orders):
    later, orders = double_of(app).options(delay="1h"), orders.copy()

    def ordinary() -> None:
        while orders:
            later.spawn(orders.pop()).result()

    async def awaiting() -> None:
        while orders:
            await (await later.aspawn(orders.pop())).aresult()

    handle = app.task(awaiting if is_async else ordinary).spawn()
    sandbox.drain()
    sandbox.advance("1d")
    with pytest.raises(TaskFailed, match="has repeated or lost work"):
        handle.result()


def test_a_sandbox_calls_a_gathering_function_again_for_each_child_that_needs_the_clock(sandbox, app):
    double = double_of(app)

    @app.task
    async def job() -> list[int]:
        async def twice(number):
            for _ in range(2):
                number = await (await double.options(delay=60 * number).aspawn(number)).aresult()
            return number

        return await asyncio.gather(*map(twice, (1, 3, 20)))

    handle = job.spawn()
    sandbox.drain()
    sandbox.advance("1d")
    assert (handle.result(), tasks_named(app, "double")) == ([4, 12, 80], 6)


# --- lending, and the bound ---------------------------------------------------------------------------------


@both_kinds
def test_in_a_backlog_of_parents_each_child_goes_first(real, is_async):
    executing, begun = Gauge(), []
    child = double_of(real, lambda: (begun.append(-1), executing.work()))
    work = (lambda: None) if is_async else executing.work
    parent = parent_of(real, child, is_async, lambda: nullcontext(begun.append(1)), work)
    handles = spawn_all(real, parent, 40)
    with real.workers(2, concurrency=2):
        assert [each.result(60) for each in handles] == [2 * number for number in range(40)]
    assert executing.most <= 2
    assert max(accumulate(begun)) < 20, "parents have begun ahead of their children"


def test_the_children_of_an_awaited_task_with_a_context_go_first_too(real, done, monkeypatch):
    monkeypatch.setattr(lending, "_BUSY_SECONDS", 3600)
    double = double_of(real, lambda: done.append("child"))

    @real.task
    def total(ctx: Context, number: int) -> int:
        return sum(ctx.map("doubles", double, [number, number])) + double.spawn(number).result()

    parent = parent_of(real, total, is_async=False, around=lambda: nullcontext(done.append("parent")))
    handles = spawn_all(real, parent, 4)
    with real.workers(1):
        assert [each.result(60) for each in handles] == [0, 6, 12, 18]
    assert done == ["parent", "child", "child", "child"] * 4


def test_an_awaited_task_passes_its_equals_but_no_task_of_a_higher_priority(real, done):
    note = real.task(name="note")(lambda what: done.append(what))

    @real.task(priority=5)
    def job() -> None:
        note.options(priority=5).spawn("equal")
        note.options(priority=6).spawn("urgent")
        note.spawn("awaited").result()

    with real.workers(1):
        job.spawn().result(60)
        wait_until(lambda: len(done) == 3)
    assert done == ["urgent", "awaited", "equal"]


ONE_AT_A_TIME = {"queue": {"queue": "printer"}, "limit": {"limit": Limit("api", 1, only_running=True)}}


@both_kinds
@pytest.mark.usefixtures("low_bound")
@pytest.mark.parametrize("options", ONE_AT_A_TIME.values(), ids=ONE_AT_A_TIME)
def test_parents_and_children_share_one_slot(real, is_async, options):
    real.queue("printer", concurrency=1)
    executing, waits = Gauge(), Gauge()
    child = double_of(real, executing.work, **options)
    handles = spawn_all(real, parent_of(real, child, is_async, waits, executing.work, **options), 15)
    with real.workers(3):
        assert [each.result(60) for each in handles] == [2 * number for number in range(15)]
    assert (executing.most, waits.most <= BOUND + 3) == (1, True)


@pytest.mark.usefixtures("low_bound")
def test_a_held_back_parent_gives_its_slot_to_children_that_come_late(real, clock):
    limit, waits = Limit("api", 1, only_running=True), Gauge()
    later = double_of(real, limit=limit).options(delay=1)
    handles = spawn_all(real, parent_of(real, later, is_async=False, around=waits, limit=limit), 2 * BOUND)
    with real.workers(1):
        for part in (handles[:BOUND], handles[BOUND:]):
            wait_until(lambda: waiting(real) == BOUND)
            clock.advance(1)
            for each in part:
                each.result(60)
    assert waits.most == BOUND


@pytest.mark.usefixtures("low_bound")
@pytest.mark.parametrize("options", [{}, *ONE_AT_A_TIME.values()], ids=["plain", *ONE_AT_A_TIME])
def test_recursion_beyond_the_bound_ends(either, done, options):
    app, workers = either
    app.queue("printer", concurrency=1)

    @app.task(**options)
    def fibonacci(number: int) -> int:
        done.append(number)
        halves = [fibonacci.spawn(number - back) for back in (1, 2)] if number > 1 else []
        return sum(each.result() for each in halves) if halves else number

    with workers():
        assert fibonacci.spawn(7).result(60) == 13
    assert len(done) == 41


@pytest.mark.usefixtures("low_bound")
def test_two_pools_at_their_bounds_run_what_the_other_waits_for(real):
    @real.task
    def relay(to: str) -> str:
        return relay.options(queue=to).spawn("").result() if to else "arrived"

    handles = [relay.options(queue=a).spawn(b) for a, b in ("xy", "yx") for _ in range(2 * BOUND)]
    with real.workers(1, queues=["x"]):
        wait_until(lambda: waiting(real) == BOUND)
        with real.workers(1, queues=["y"]):
            assert {each.result(60) for each in handles} == {"arrived"}


@pytest.mark.usefixtures("low_bound")
def test_gathering_many_parents_does_not_lift_the_bound(real, clock):
    parent = parent_of(real, double_of(real).options(delay="1h"), is_async=False, around=(waits := Gauge()))
    other = real.task(name="other")(lambda: 7)

    @real.task
    async def job() -> list[int]:
        handles = [await parent.aspawn(number) for number in range(3 * BOUND)]
        return await asyncio.gather(*(each.aresult() for each in handles))

    with real.workers(1, grace=0):
        job.spawn()
        wait_until(lambda: waiting(real) == 4 * BOUND)
        assert other.spawn().result(60) == 7
        assert waits.most == BOUND


@pytest.fixture
def has_pool_locks(pytestconfig):
    """Behind a pooler, only its heartbeat shows that a pool lives, and any other clock makes that look old."""
    return not pytestconfig.getoption("--hosted")


@both_kinds
@pytest.mark.usefixtures("low_bound")
def test_at_the_bound_a_pool_runs_other_names_and_the_monitor_says_why(
    real, clock, capsys, is_async, has_pool_locks
):
    parent = parent_of(real, double_of(real).options(delay=1), is_async, around=(waits := Gauge()))
    other, path = real.task(name="other")(lambda: 7), real.engine.db_path
    handles = spawn_all(real, parent, 40)

    def look(task=None):
        with Monitor(path, clock=clock) as monitor:
            return monitor.snapshot(Want(task_id=task and task.task_id, leases=10, holdups=True))

    with real.workers(1, concurrency=1, grace=0):
        wait_until(lambda: waiting(real) == BOUND)
        assert [other.spawn().result(60), other.options(priority=-1).spawn().result(60)] == [7, 7]
        assert waits.most == BOUND
        assert [each.cause for each in look(handles[0]).task.why] == ["task", "timer"]
        assert [each.cause for each in look(handles[-1]).task.why] == ["held_back"]
        assert {each.awaited_task.name for each in look().leases} == {"double"}
        [problem] = problems(look(), clock())
        assert (problem.kind, problem.tasks, "`ctx`" in problem.advice) == ("held_back", 40 - BOUND, True)
        if has_pool_locks:
            assert "give the task a `ctx`" in said(capsys, "status", path)
        blocked = look(handles[0]).task
        for line in (task_sentence(blocked, clock()), summary(blocked, clock())[1]):
            assert "blocks on double" in plain(line)
        clock.advance(1)
        assert handles[0].result(60) == 0
        wait_until(lambda: handles[BOUND].status() == "running")


def test_a_long_wait_is_no_problem_and_keeps_its_lease(real, clock, done, has_pool_locks):
    job = parent_of(real, double_of(real).options(delay="2h"), is_async=False, work=lambda: done.append(1))
    with real.workers(1):
        handle = job.spawn(2)
        wait_until(lambda: waiting(real))
        for _ in range(3):
            clock.advance(30 * 60)
            wait_until(lambda: real.engine.seconds_until_due() > 0)
        if has_pool_locks:
            with Monitor(real.engine.db_path, clock=clock) as monitor:
                assert not list(problems(monitor.snapshot(Want(holdups=True)), clock()))
        clock.advance(30 * 60)
        assert handle.result(60) == 4
    assert len(done) == 2


def test_a_pool_of_the_engine_renews_the_lease_of_a_waiting_task(real, clock, done):
    job = parent_of(real, double_of(real).options(delay=3), is_async=False, work=lambda: done.append(1))
    handle, stop = job.spawn(2), threading.Event()
    options = {"worker_count": 1, "stop_event": stop, "claim_timeout_secs": 2, "handle_signals": False}
    thread = threading.Thread(target=lambda: run_workers(real.engine, handlers=real.handlers(), **options))
    thread.start()
    try:
        lease = "SELECT claim_expires_at FROM runs WHERE state = 'running'"
        wait_until(lambda: waiting(real))
        for _ in range(2):
            before = rows(real.engine.db_path, lease)
            clock.advance(1)
            wait_until(lambda before=before: rows(real.engine.db_path, lease) > before)
        clock.advance(1)
        assert handle.result(60) == 4
    finally:
        stop.set()
        thread.join(60)
    assert len(done) == 2


# --- interruptions ------------------------------------------------------------------------------------------


def test_the_timeout_of_the_task_stands_still_during_a_wait(real, clock, monkeypatch):
    timers = []
    monkeypatch.setattr(timeouts, "Timer", lambda *args: timers.append(threading.Timer(*args)) or timers[-1])
    job = parent_of(real, double_of(real).options(delay=1), is_async=False, timeout="1h")
    with real.workers(1):
        handle = job.spawn(1)
        wait_until(lambda: waiting(real))
        assert [each.finished.is_set() for each in timers] == [True]
        clock.advance(1)
        assert handle.result(60) == 2
    assert 0 < timers[1].interval <= timers[0].interval


def test_the_timeout_of_an_async_task_goes_on_after_a_wait(real, done):
    double = double_of(real)

    @real.task(timeout=0.5, attempts=1)
    async def job(child_id: str) -> None:
        done.append(await double.handle(child_id).aresult())
        await asyncio.Event().wait()

    child = double.options(queue="elsewhere").spawn(1)
    with real.workers(1, queues=["default"]):
        handle = job.spawn(child.task_id)
        wait_until(lambda: waiting(real) or handle.status() == "failed")
        was_waiting = bool(waiting(real))
        threading.Event().wait(0.6)
        with (
            real.workers(1, queues=["elsewhere"]),
            pytest.raises(TaskFailed, match="longer than its timeout"),
        ):
            handle.result(60)
    assert done == [2] * was_waiting


@both_kinds
@pytest.mark.parametrize("end", ["cancelled", "failed"], ids=["cancellation", "deadline"])
def test_an_ended_task_leaves_its_wait_and_its_requeue_gets_the_same_child(
    real, clock, capsys, end, is_async
):
    paid, waits, executing = [], Gauge(), Gauge()
    pay = double_of(real, lambda: paid.append(1)).options(delay=20)
    job = parent_of(real, pay, is_async, waits, deadline=10)
    other = real.task(name="other")(lambda _: executing.work())
    with real.workers(1, concurrency=1):
        handle = job.spawn(1)
        wait_until(lambda: waiting(real))
        handle.cancel() if end == "cancelled" else clock.advance(10)
        wait_until(lambda: handle.status() == end and not waits.now)
        said(capsys, "requeue", real.engine.db_path, handle.task_id)
        clock.advance(20)
        assert handle.result(60) == 2
        for each in spawn_all(real, other, 10):
            each.result(60)
    assert (paid, tasks_named(real, "double"), executing.most) == ([1], 1, 1)


def test_a_deadline_at_the_very_end_of_a_wait_costs_the_pool_no_worker(real, clock, monkeypatch):
    take_back, threads = lending.Lending.take_back, []

    def after_the_deadline(self, claim, task_id):
        threads.append(threading.current_thread())
        clock.advance(10)
        wait_until(lambda: claim.pool.abandoned)
        return take_back(self, claim, task_id)

    monkeypatch.setattr(lending.Lending, "take_back", after_the_deadline)
    job = parent_of(real, double := double_of(real), is_async=False, deadline=10)
    with real.workers(1):
        handle = job.spawn(1)
        wait_until(lambda: threads and not threads[0].is_alive())
        assert (handle.status(), double.spawn(2).result(60)) == ("failed", 4)


@pytest.mark.parametrize("first", ["parent", "child"])
def test_a_requeue_after_an_outage_runs_the_failed_child_once_more(sandbox, app, capsys, done, first):
    outage = [True]

    @app.task(attempts=1)
    def ship(number: int) -> int:
        if outage:
            raise ConnectionError("the carrier is down")
        done.append(number)
        return number

    handle = parent_of(app, ship, is_async=False, attempts=1).spawn(7)
    sandbox.drain()
    outage.clear()
    if first == "child":
        [(child_id,)] = rows(app.engine.db_path, "SELECT task_id FROM tasks WHERE task_name = 'ship'")
        said(capsys, "requeue", app.engine.db_path, child_id)
    said(capsys, "requeue", app.engine.db_path, handle.task_id)
    assert (handle.result(), done, tasks_named(app, "ship")) == (7, [7], 1)


def test_a_stopping_pool_runs_the_awaited_tasks_and_no_others(real, done):
    @real.task
    def pack(ctx: Context, number: int) -> int:
        return ctx.step("box", int, number) + ctx.step("label", int, 1)

    def work():
        done.append("parent")
        wait_until(current.get().pool.is_stopping)
        late.append(other.spawn())

    job, other, late = (
        parent_of(real, pack, is_async=False, work=work),
        real.task(name="other")(lambda: 7),
        [],
    )
    handle = job.spawn(1)
    with real.workers(1, grace=60):
        wait_until(lambda: done)
    assert (handle.status(), done) == ("completed", ["parent"] * 2)
    assert [each.status() for each in late] == ["pending"] * 2


@both_kinds
def test_the_end_of_the_grace_period_returns_the_task_which_then_gets_its_child(real, clock, is_async):
    job = parent_of(real, double_of(real).options(delay="1h"), is_async, waits := Gauge())
    with real.workers(1, grace=0):
        handle = job.spawn(3)
        wait_until(lambda: waiting(real))
    wait_until(lambda: handle.status() == "pending" and not waits.now)
    clock.advance(3600)
    with real.workers(1):
        assert handle.result(60) == 6
    assert (tasks_named(real, "double"), len(handle.info().runs)) == (1, 1)
