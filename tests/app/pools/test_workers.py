"""Workers of an application: steps that hang or take long, several processes, and exceptions that end a function."""

import logging
import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from dura import Context, Dura, DurableEngine, InvalidValue, Step, StepFailed, TaskFailed, run_worker
from dura.workers.pool import prepare_pool
from dura.workers.pool_state import PoolState
from support.processes import forked
from support.processes.waiting import ask_to_stop, wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import always_park
from support.stores.stores import Address, plain, rows


@pytest.fixture
def app(path: Address) -> Dura:
    return Dura(path)


def test_a_step_that_hangs_ends_at_its_timeout_and_another_thread_goes_on(
    app: Dura, done: list[object]
) -> None:
    release = threading.Event()

    @app.task
    def job(ctx: Context) -> str:
        try:
            return ctx.step(Step("call", attempts=1, timeout=0.05), hang)
        except StepFailed as error:
            return error.kind

    @app.task
    def other() -> str:
        return "other"

    def hang() -> str:
        release.wait(60)
        done.append("returns")
        return "late"

    with app.workers(1):
        handles = [job.spawn(), other.spawn()]
        assert [handle.result(timeout=60) for handle in handles] == ["StepTimeout", "other"]
        assert done == []
        release.set()
        wait_until(lambda: done)
    assert handles[0].result() == "StepTimeout"
    assert app.engine.check() == ()


def test_a_worker_on_the_callers_thread_goes_on_after_a_timeout(app: Dura) -> None:
    release, stop = threading.Event(), threading.Event()

    @app.task
    def job(ctx: Context) -> str:
        try:
            ctx.step(Step("call", attempts=1, timeout=0.05), release.wait, 60)
        except StepFailed as error:
            return error.kind
        return "in time"

    def work() -> None:
        run_worker(app.engine, handlers=app.handlers(), worker_id="w", stop_event=stop)

    thread = threading.Thread(target=work)
    thread.start()
    handle = job.spawn()
    wait_until(lambda: rows(app.path, "SELECT 1 FROM checkpoints"))
    release.set()
    assert handle.result(timeout=60) == "StepTimeout"
    stop.set()
    thread.join()


@pytest.mark.parametrize("drains", [False, True])
def test_a_step_may_take_longer_than_the_lease(app: Dura, drains: bool) -> None:
    stop, renewed = threading.Event(), threading.Event()

    @app.task
    def job(ctx: Context) -> str:
        return ctx.step("long", long)

    def long() -> str:
        if drains:
            stop.set()
        for _ in range(3):
            before = lease()
            wait_until(lambda: lease() > before)  # noqa: B023
        renewed.set()
        stop.set()
        return "ended"

    def lease() -> str:
        return str(rows(app.path, "SELECT claim_expires_at FROM runs WHERE state = 'running'")[0][0])

    handle = job.spawn()
    options = PoolState(
        engine=app.engine, handlers=app.handlers(), concurrency=1, stop_event=stop, claim_timeout_secs=1
    )
    run = prepare_pool(options, 1, handle_signals=False)
    run()
    assert renewed.is_set()
    assert handle.result(timeout=60) == "ended"
    assert rows(app.path, "SELECT reclaims, attempt FROM runs") == [(0, 1)]


def test_a_function_that_swallows_everything_cannot_repeat_a_step(app, done, caplog, monkeypatch) -> None:
    always_park(monkeypatch)

    @app.task
    def job(ctx: Context) -> str:
        try:
            ctx.sleep("pause", 0.01)
        except BaseException:  # noqa: BLE001
            done.append("swallowed")
        return ctx.step("effect", effect)

    def effect() -> str:
        done.append("effect")
        return "ended"

    with caplog.at_level(logging.ERROR), app.workers(1):
        assert job.spawn().result(timeout=60) == "ended"
    assert done == ["swallowed", "effect"]


PROGRAM = """
import os
from dura import Context, Dura

app = Dura("shop.db")

@app.task
def process(ctx: Context, number: int) -> int:
    return ctx.step("pid", os.getpid)
"""


@pytest.mark.crash
@pytest.mark.parametrize("processes", [1, 2])
def test_dura_worker_runs_the_tasks_of_a_module(processes: int, tmp_path: Path, path: Address) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM.replace('"shop.db"', repr(str(path))))
    command = [
        sys.executable,
        "-m",
        "dura",
        "worker",
        "shop:app",
        "--workers",
        "2",
        "--processes",
        str(processes),
    ]
    app = Dura(path)

    @app.task(name="process")
    def _process(number: int) -> int:
        return number

    handles = [_process.spawn(number) for number in range(4)]
    with forked.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as worker:
        pids = {handle.result(timeout=60) for handle in handles}
        ask_to_stop(worker.pid)
        assert worker.wait(60) == 0
        assert worker.stderr is not None
        assert "2 workers on" in worker.stderr.read()
    assert (worker.pid in pids) == (processes == 1)


LOCKED_OUT = """
import asyncio, logging, sys, time
from dura import AsyncContext, Context, Dura, DurableEngine
from dura.workers.pool import prepare_pool
from dura.workers.pool_state import PoolState

app = Dura(sys.argv[2])
# The longest that SQLite knows: 24 days.
app.use(DurableEngine(app.path, busy_timeout_ms=2**31 - 1))

@app.task
def thread(ctx: Context) -> None:
    ctx.step("long", work)

@app.task
async def loop(ctx: AsyncContext) -> None:
    await ctx.step("long", awork)

def work() -> None:
    print("begun", flush=True)
    while True:
        logging.warning("works")
        time.sleep(0.01)

async def awork() -> None:
    print("begun", flush=True)
    while True:
        logging.warning("works")
        await asyncio.sleep(0.01)

app.tasks[sys.argv[1]].spawn()
options = PoolState(engine=app.engine, handlers=app.handlers(), concurrency=2)
prepare_pool(options, 2, shutdown_grace_secs=0.5)()
"""


@pytest.mark.parametrize("task", ["thread", "loop"])
def test_the_workers_of_an_application_end_though_the_store_stays_locked(task: str, path: Address) -> None:
    command = [sys.executable, "-c", LOCKED_OUT, task, str(path)]
    with forked.Popen(command, stdout=subprocess.PIPE) as worker:
        assert worker.stdout is not None
        assert worker.stdout.readline().strip() == b"begun"
        with plain(path) as other:
            other.execute("BEGIN IMMEDIATE")
            ask_to_stop(worker.pid)
            try:
                assert worker.wait(60) == 0
            finally:
                worker.kill()
            other.execute("ROLLBACK")


@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("absent:app", "there is no module 'absent'"),
        ("shop:other", "no Dura object named 'other'"),
        ("broken", "cannot be imported"),
        ("empty", "has no `app = Dura"),
    ],
)
def test_dura_worker_says_what_is_wrong_with_the_module(name: str, says: str, tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)
    (tmp_path / "broken.py").write_text("import absent_too")
    (tmp_path / "empty.py").write_text("")
    command = [sys.executable, "-m", "dura", "worker", name]
    result = forked.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60)
    assert result.returncode == 2
    assert says in " ".join(result.stderr.split())


def test_a_result_that_is_too_large_fails_its_task_or_makes_its_step_ask(
    app: Dura, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.values.stored_json.MAX_JSON_CHARS", 10_000)

    @app.task
    def job(ctx: Context, *, in_step: bool) -> str:
        return ctx.step("large", str.ljust, "x", 20_000) if in_step else "x" * 20_000

    with app.workers(1):
        with pytest.raises(TaskFailed, match="too large"):
            job.spawn(in_step=False).result(timeout=60)
        job.spawn(in_step=True)
        wait_until(app.engine.open_questions)
    [asked] = app.engine.open_questions()
    assert "too large" in str(asked)


def test_workers_of_the_engine_leave_async_tasks_to_those_of_the_application(app: Dura) -> None:
    stop = threading.Event()

    @app.task
    async def job() -> str:
        return "ended"

    handle = job.spawn()
    thread = threading.Thread(
        target=run_worker,
        args=(app.engine,),
        kwargs={"handlers": app.handlers(), "worker_id": "w", "stop_event": stop},
    )
    thread.start()
    wait_until(lambda: handle.status() == "sleeping")
    stop.set()
    thread.join()
    with app.workers(1):
        assert handle.result(timeout=60) == "ended"
    assert rows(app.path, "SELECT attempt FROM runs") == [(1,)]


def test_an_application_without_tasks_has_no_workers(app: Dura) -> None:
    with pytest.raises(InvalidValue, match="has no tasks"), app.workers():
        pass


def test_a_task_that_kills_its_process_each_time_fails_in_the_end(app: Dura) -> None:
    @app.task
    def job() -> None: ...

    clock = ManualClock()
    app.use(DurableEngine(app.path, clock=clock))
    handle = job.spawn()
    for _ in range(200):
        if app.engine.claim_task(worker_id="w", timeout_secs=1) is None:
            break
        clock.advance(1)
    assert handle.status() == "failed"


@pytest.mark.sqlite
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has inotify")
def test_a_pool_that_has_ended_watches_no_file(app: Dura) -> None:
    @app.task
    async def fetch() -> None:
        done.set()

    def watches() -> set[Path]:
        return {each for each in Path("/proc/self/fd").iterdir() if "inotify" in os.path.realpath(each)}

    done, watched = threading.Event(), watches()
    fetch.spawn()
    with app.workers(1):
        wait_until(done.is_set)
    app.engine.close()
    wait_until(lambda: watches() <= watched)
