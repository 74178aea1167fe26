"""The progress and the last log lines of a task are stored with its run."""

import asyncio
import json
import logging
import threading
from dataclasses import replace

import pytest
from pydantic import TypeAdapter

from dura import AsyncContext, Context, Dura, FullTaskInfo, process_task, run_worker, run_workers
from dura.monitor import Monitor
from dura.records import Progress, Want
from dura.testing import Sandbox
from dura.workers.background import progress_and_log_buffer
from dura.workers.background.progress_and_log_buffer import write_journals
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.stores import Address, plain, rows

pytestmark = pytest.mark.server


@pytest.fixture
def app(path: Address) -> Dura:
    return Dura(path)


def said(app: Dura) -> tuple[dict[str, object], str]:
    [(progress, log)] = rows(app.path, "SELECT progress, log FROM runs")
    return json.loads(progress or "{}"), log or ""


def test_progress_and_log_can_be_read_while_the_task_runs(
    app: Dura, caplog: pytest.LogCaptureFixture
) -> None:
    seen = []

    @app.task
    def load(ctx: Context) -> None:
        ctx.progress(1, 3, "reading")
        ctx.progress(2, 3, "writing")
        logging.getLogger("shop").info("two of %d", 3)
        wait_until(lambda: said(app)[1])  # The progress, which came first, can be stored before the line.
        seen.append(said(app))
        logging.getLogger("shop").warning("x" * 30_000)
        ctx.progress(3, 3)

    with caplog.at_level(logging.INFO), app.workers(1):
        logging.getLogger("shop").info("outside of tasks")
        load.spawn().result(timeout=60)
    progress, log = seen[0]
    assert (progress["done"], progress["total"], progress["note"]) == (2, 3, "writing")
    assert log.endswith("INFO two of 3\n")
    assert "outside" not in log
    progress, log = said(app)
    assert progress["done"] == 3
    assert len(log) < 21_000
    assert app.engine.check() == ()


def test_async_tasks_have_logs_of_their_own(app: Dura, caplog: pytest.LogCaptureFixture) -> None:
    @app.task
    async def job(ctx: AsyncContext, number: int) -> None:
        ctx.progress(number)
        await ctx.step("log", logging.getLogger("shop").info, "number %d", number)

    with caplog.at_level(logging.INFO), app.workers(1):
        for handle in [job.spawn(number) for number in range(3)]:
            handle.result(timeout=60)
    found = rows(
        app.path, "SELECT CAST(json_extract(progress, '$.done') AS INTEGER), log FROM runs ORDER BY rowid"
    )
    assert [(done, log[9:]) for done, log in found] == [(n, f"INFO number {n}\n") for n in range(3)]


def test_a_sandbox_keeps_progress_and_logs(sandbox: Sandbox, caplog: pytest.LogCaptureFixture) -> None:
    app = Dura("sandbox.db")

    @app.task
    def load(ctx: Context) -> None:
        ctx.progress(2, 3, "writing")
        logging.getLogger("shop").info("two of %d", 3)

    with caplog.at_level(logging.INFO):
        task = load.spawn()
        sandbox.drain()
    with Monitor(app.engine.db_path) as monitor:
        detail = monitor.snapshot(Want(task_id=task.task_id)).task
    assert detail is not None
    [attempt] = detail.attempts
    assert attempt.progress == Progress(done=2, total=3, note="writing", at=sandbox.now)
    assert (attempt.log or "").endswith("INFO two of 3\n")


def test_info_has_the_progress_of_a_running_task_and_keeps_it_after_a_cancellation(app: Dura) -> None:
    go = threading.Event()

    @app.task
    def load(ctx: Context) -> None:
        ctx.progress(3, 10, "rows")
        go.wait(60)

    task = load.spawn()
    assert task.info().progress is None
    with app.workers(1):
        wait_until(lambda: task.info().progress)
        found = task.info().progress
        task.cancel()
        go.set()
    assert (found.done, found.total, found.note) == (3, 10, "rows")
    assert app.info(task.task_id).progress == asyncio.run(task.ainfo()).progress == found
    with app.transaction() as tx:
        assert tx.info(task.task_id).progress == found


def test_info_has_only_the_progress_of_the_latest_attempt(sandbox: Sandbox) -> None:
    amounts = [7, 0]

    @Dura("sandbox.db").task
    async def load(ctx: AsyncContext) -> float:
        ctx.progress(done := amounts.pop())
        return 1 / done

    task = load.spawn()
    sandbox.drain()
    assert (task.info().attempts, task.info().progress) == (2, None)
    sandbox.advance(minutes=1)
    assert task.info().progress.done == 7


def test_info_with_progress_can_be_compared_stored_and_sent_as_json(sandbox: Sandbox) -> None:
    app = Dura("sandbox.db")

    @app.task
    def load(ctx: Context) -> None:
        ctx.progress(1, 2)

    @app.task
    def look(task_id: str) -> FullTaskInfo:
        return app.info(task_id)

    (task := load.spawn()).result()
    info = look.spawn(task.task_id).result()
    assert info.progress == Progress(done=1, total=2, note="", at=sandbox.now)
    assert info == replace(task.info(), progress=None)
    adapter = TypeAdapter(FullTaskInfo)
    assert adapter.validate_json(adapter.dump_json(info)).progress == info.progress
    assert adapter.validate_json(adapter.dump_json(info, exclude={"progress"})).progress is None


def test_damaged_progress_does_not_hide_a_task(app: Dura) -> None:
    @app.task
    def load() -> None: ...

    task = load.spawn()
    for text in ("{", "[]", '{"done": "1"}', '{"done": NaN}', '{"done": 1, "total": true}'):
        rows(app.path, f"UPDATE runs SET progress = '{text}'")
        assert task.info().progress is None
    rows(app.path, """UPDATE runs SET progress = '{"done": 1, "at": "noon", "unit": "kg"}'""")
    assert task.info().progress == Progress(done=1, total=None, note="", at=None)


def test_two_pools_keep_a_line_of_a_log_once(app: Dura) -> None:
    @app.task
    def load() -> None:
        logging.getLogger("shop").warning("almost sold out")

    with app.workers(1), app.workers(1):
        wait_until(lambda: len(progress_and_log_buffer._owners) >= 2)
        load.spawn().result(timeout=60)
    assert said(app)[1].count("almost sold out") == 1


def test_workers_of_the_engine_keep_the_progress_of_functions_too(app: Dura) -> None:
    stop = threading.Event()

    @app.task
    def load(ctx: Context) -> None:
        ctx.progress(2, 3)
        stop.set()

    def by_hand() -> None:
        process_task(app.engine, handlers=app.handlers(), task=claim(app.engine))

    def by_worker() -> None:
        run_worker(app.engine, handlers=app.handlers(), worker_id="w", stop_event=stop)

    def by_pool() -> None:
        run_workers(
            app.engine, handlers=app.handlers(), worker_count=1, stop_event=stop, handle_signals=False
        )

    for work in (by_hand, by_worker, by_pool):
        stop.clear()
        load.spawn()
        work()
    assert rows(app.path, "SELECT CAST(json_extract(progress, '$.done') AS INTEGER) FROM runs") == [(2,)] * 3


def test_what_a_task_logs_while_the_store_is_locked_is_written_later(
    app: Dura, caplog: pytest.LogCaptureFixture
) -> None:
    @app.task
    def load(ctx: Context) -> None:
        with plain(app.path) as other:
            other.execute("BEGIN IMMEDIATE")
            for number in (1, 2):
                logging.getLogger("shop").info("line %d", number)
                ctx.progress(number)
                write_journals(app.engine)
            other.execute("ROLLBACK")

    with caplog.at_level(logging.INFO), app.workers(1):
        load.spawn().result(timeout=60)
    progress, log = said(app)
    assert progress["done"] == 2
    assert [line[9:] for line in log.splitlines()] == ["INFO line 1", "INFO line 2"]


def test_a_slow_write_does_not_put_an_older_report_over_a_newer_one(app, caplog, monkeypatch):
    write, has_begun, may_write = progress_and_log_buffer._write, threading.Event(), threading.Event()

    def hold_up_the_first(engine, taken):
        if not has_begun.is_set():
            has_begun.set()
            assert may_write.wait(60)
        write(engine, taken)

    @app.task
    def load(ctx: Context) -> None:
        logging.getLogger("shop").info("line 1")
        ctx.progress(1)
        slow = threading.Thread(target=write_journals, args=(app.engine,))
        slow.start()
        assert has_begun.wait(60)
        logging.getLogger("shop").info("line 2")
        ctx.progress(2)
        write_journals(app.engine)
        may_write.set()
        slow.join()

    monkeypatch.setattr(progress_and_log_buffer, "_write", hold_up_the_first)
    with caplog.at_level(logging.INFO), app.workers(1):
        load.spawn().result(timeout=60)
    progress, log = said(app)
    assert progress["done"] == 2
    assert [line[9:] for line in log.splitlines()] == ["INFO line 1", "INFO line 2"]


def test_what_a_task_reports_while_its_journal_is_being_written_is_not_lost(app, caplog, monkeypatch):
    find, writers = progress_and_log_buffer._journal, []

    def find_while_a_pool_writes(claim):
        found = find(claim)
        if claim.handler.thread == threading.get_ident():  # The pool's own thread notes what is slow.
            writers.append(threading.Thread(target=write_journals, args=(app.engine,)))
            writers[-1].start()
            writers[-1].join(0.2)  # In vain, if it has to wait for this thread.
        return found

    @app.task
    def load(ctx: Context) -> None:
        ctx.progress(3, 3)
        writers[-1].join()
        logging.getLogger("shop").info("done")
        writers[-1].join()

    monkeypatch.setattr(progress_and_log_buffer, "_journal", find_while_a_pool_writes)
    with caplog.at_level(logging.INFO), app.workers(1):
        load.spawn().result(timeout=60)
    progress, log = said(app)
    assert (progress.get("done"), log[9:]) == (3, "INFO done\n")
