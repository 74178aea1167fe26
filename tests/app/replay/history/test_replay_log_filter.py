"""A replay leaves out the log lines of earlier runs, and loses no new ones."""

import asyncio
import logging
import threading
from collections.abc import Iterator
from contextvars import copy_context
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, Step, StepFailed
from dura.app.execution import replay_log_filter
from dura.errors import StoreError
from dura.testing import Sandbox, check_deploy
from dura.workers.background import progress_and_log_buffer
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of

log = logging.getLogger("shop.replays")

both_levels = pytest.mark.parametrize("level", [logging.INFO, logging.WARNING])


@pytest.fixture
def lines() -> Iterator[list[str]]:
    """What a handler gets that the application has put on a logger of its own."""
    found: list[str] = []

    class Keeping(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            found.append(record.getMessage())

    log.addHandler(handler := Keeping())
    log.setLevel(logging.INFO)
    yield found
    log.removeHandler(handler)
    log.setLevel(logging.NOTSET)


def refuse() -> None:
    raise GiveUp("declined")


@both_kinds
def test_each_line_of_a_loop_is_logged_once(
    app: Dura, sandbox: Sandbox, lines: list[str], caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    child = app.task(name="child")(lambda number: None)

    @task_of(app, kind)
    async def remind(ctx: AsyncContext) -> None:
        log.info("begin")
        for number in range(2):
            await ctx.step(f"send {number}", log.info, "in %d", number)
            log.info("sent %d", number)
            await ctx.sleep(f"pause {number}", "1h")
            log.info("woke %d", number)
        await ctx.map("all", child, [1, 2])
        log.info("end")

    handle = remind.spawn()
    sandbox.advance(hours=3)
    assert handle.status() == "completed"
    assert lines == ["begin", "in 0", "sent 0", "woke 0", "in 1", "sent 1", "woke 1", "end"]
    assert [each.getMessage() for each in caplog.records if each.name == log.name] == lines
    [(stored,)] = app.engine.database.read(
        lambda connection: connection.execute("SELECT log FROM runs WHERE log IS NOT NULL").fetchall()
    )
    assert [line.partition("INFO ")[2] for line in stored.splitlines()] == lines


@both_kinds
@both_levels
def test_retries_repeat_only_what_is_tried_again(
    app: Dura, sandbox: Sandbox, lines: list[str], kind: str, level: int
) -> None:
    def flaky() -> None:
        log.log(level, "call")
        if lines.count("call") < 2:
            raise OSError

    @task_of(app, kind, attempts=2)
    async def job(ctx: AsyncContext) -> None:
        log.log(level, "before")
        await ctx.step("flaky", flaky)
        log.log(level, "after")
        raise KeyError

    job.spawn()
    sandbox.advance(hours=1)
    assert lines == ["before", "call", "call", "after", "after"]


@both_kinds
def test_handlers_and_undo_steps_log_once(app: Dura, sandbox: Sandbox, lines: list[str], kind: str) -> None:
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        log.info("begin")
        ctx.on_failure("undo", log.info, "undone")
        try:
            await ctx.step("charge", refuse)
        except StepFailed:
            log.exception("declined")
            await ctx.sleep("pause", "1h")
            log.exception("giving up")
            raise

    handle = order.spawn()
    sandbox.advance(hours=2)
    assert (handle.status(), lines) == ("failed", ["begin", "declined", "giving up", "undone"])


@both_kinds
@both_levels
def test_cancelled_task_logs_only_its_undo_steps(
    app: Dura, sandbox: Sandbox, lines: list[str], kind: str, level: int
) -> None:
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("undo", log.info, "undone")
        await ctx.step("charge", int)
        log.log(level, "charged")
        await ctx.sleep("pause", "1h")

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert lines == ["charged", "undone"]


@both_kinds
@both_levels
def test_requeued_task_logs_its_new_way(
    app: Dura, sandbox: Sandbox, lines: list[str], kind: str, level: int
) -> None:
    charges = [int, refuse]

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        log.log(level, "begin")
        await ctx.step("reserve", int)
        try:
            await ctx.step(Step("charge", attempts=1), lambda: charges.pop()())
            log.log(level, "charged")
        finally:
            await ctx.step("tidy", int)
        log.log(level, "end")

    handle = order.spawn()
    sandbox.drain()
    app.engine.requeue_task(handle.task_id, allow="*")
    sandbox.drain()
    assert lines == ["begin", "charged", "end"]


@both_kinds
@pytest.mark.parametrize("change", ["raises", "returns", "inserts", "handles"])
def test_replay_that_goes_another_way_logs_why(
    app: Dura, sandbox: Sandbox, lines: list[str], kind: str, change: str
) -> None:
    @task_of(app, kind, attempts=1)
    async def order(ctx: AsyncContext) -> None:
        log.info("begin")
        await ctx.step("reserve", int)
        if "deployed" in lines:
            if change == "handles":
                try:
                    int("x")
                except ValueError:
                    log.error("new")  # noqa: TRY400 - an error without a traceback
            else:
                log.info("new")
            if change == "raises":
                raise KeyError
            if change == "returns":
                return
            if change == "inserts":
                await ctx.step("check", lambda: lines.append(f"step after {lines[-1]}"))
        await ctx.sleep("pause", "1h")

    order.spawn()
    sandbox.drain()
    log.info("deployed")
    sandbox.advance(hours=1)
    assert lines == ["begin", "deployed", "new", *["step after new"] * (change == "inserts")]


def test_each_branch_logs_once(app: Dura, sandbox: Sandbox, lines: list[str]) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        async def branch(hours: int) -> None:
            log.info("%d begins", hours)
            await ctx.step(f"work {hours}", int)
            log.info("%d has worked", hours)
            await ctx.sleep(f"pause {hours}", f"{hours}h")
            log.info("%d ends", hours)

        await asyncio.gather(*map(branch, (1, 2, 3)))
        await ctx.sleep("rest", "1h")

    handle = job.spawn()
    sandbox.advance(hours=5)
    assert handle.status() == "completed"
    assert sorted(lines) == [f"{n} {what}" for n in (1, 2, 3) for what in ("begins", "ends", "has worked")]


def test_other_threads_and_hooks_log_in_every_run(app: Dura, sandbox: Sandbox, lines: list[str]) -> None:
    class Hook:
        def running(self, ctx: Any) -> Iterator[None]:
            log.info("hook")
            yield

    app.hook(Hook())

    @app.task
    def job(ctx: Context) -> None:
        thread = threading.Thread(target=copy_context().run, args=(log.info, "thread"))
        thread.start()
        thread.join()
        ctx.sleep("pause", "1h")

    job.spawn()
    sandbox.advance(hours=1)
    assert lines == ["hook", "thread"] * 2


def test_lines_beyond_the_bound_are_repeated_and_not_kept(
    app: Dura, sandbox: Sandbox, lines: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replay_log_filter, "_MAX_HELD_LINES", 1)

    @app.task
    def job(ctx: Context) -> None:
        log.info("a")
        log.info("b")
        ctx.sleep("pause", "1h")

    job.spawn()
    sandbox.advance(hours=1)
    assert lines == ["a", "b", "b"]


@both_kinds
def test_check_of_a_deploy_repeats_no_line(app: Dura, sandbox: Sandbox, lines: list[str], kind: str) -> None:
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step("work", int)
        log.warning("worked")
        await ctx.sleep("pause", "1h")

    job.spawn()
    sandbox.drain()
    check_deploy(app)
    assert lines == ["worked"]


@both_kinds
@pytest.mark.parametrize(
    ("old", "new"),
    [("down", "down again"), ("down again", "down"), ("not ERROR down", "down"), ("a\nb\0", "a\nc")],
)
def test_new_error_is_logged_once(app, sandbox, lines, kind, old, new):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        for text in [old, new] if lines else [old]:
            log.error(text)
        for number in range(3):
            await ctx.sleep(f"pause {number}", "1h")

    job.spawn()
    sandbox.advance(hours=3)
    assert lines == [old, new]


@both_kinds
@pytest.mark.parametrize("doubt", ["lost", "unreadable", "not propagated"])
def test_warning_that_is_not_found_in_the_store_is_logged_again(
    app, sandbox, lines, kind, doubt, monkeypatch
):
    def fail(connection, task_id):
        raise StoreError("the disk has failed")

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        log.info("note")
        log.warning("low")
        await ctx.sleep("pause", "1h")

    monkeypatch.setattr(log, "propagate", doubt != "not propagated")
    handle = job.spawn()
    sandbox.drain()
    if doubt == "lost":  # A killed worker loses its last second.
        app.engine.database.write(lambda tx: tx.changes("UPDATE runs SET log = NULL"))
    if doubt == "unreadable":
        monkeypatch.setattr(progress_and_log_buffer, "read_log", fail)
    sandbox.advance(hours=1)
    assert (handle.status(), lines) == ("completed", ["note", "low", "low"])


def test_error_of_an_earlier_round_does_not_hide_a_new_one(app, sandbox, lines):
    is_down = iter([True, False, False, True])

    @app.task
    def job(ctx: Context, is_last: bool) -> None:
        if next(is_down):
            log.error("down")
        ctx.sleep("pause", "1h")
        if not is_last:
            ctx.restart(is_last=True)

    job.spawn(is_last=False)
    sandbox.advance(hours=2)
    assert lines == ["down", "down"]


@both_kinds
def test_pool_finds_a_warning_before_its_commit_and_never_on_the_event_loop(path, lines, kind, monkeypatch):
    app, loops, read, write = Dura(path), [], progress_and_log_buffer.read_log, progress_and_log_buffer._write
    is_taken, may_commit = threading.Event(), threading.Event()

    def watched_read(connection, task_id):
        loops.append(asyncio._get_running_loop())
        return read(connection, task_id)

    def slow_write(engine, taken):
        is_taken.set()
        may_commit.wait(60)
        write(engine, taken)

    monkeypatch.setattr(progress_and_log_buffer, "read_log", watched_read)
    monkeypatch.setattr(progress_and_log_buffer, "_write", slow_write)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        log.warning("low")
        await ctx.wait_for_event("go")

    with app.workers(1):
        handle = job.spawn()
        wait_until(lambda: handle.status() == "sleeping" and is_taken.is_set())
        app.emit("go")
        handle.result(60)
        may_commit.set()
    assert (lines, set(loops)) == (["low"], {None})


def test_stored_line_is_masked_by_the_filter_of_a_handler(app, sandbox, lines):
    def mask(record):
        record.args = ("****",)
        return True

    log.handlers[0].addFilter(mask)
    log.addFilter(only_cards := lambda record: "card" in record.msg)

    @app.task
    def job() -> None:
        log.info("card %s", "4242")
        log.info("pin %s", "1234")

    job.spawn()
    sandbox.drain()
    log.removeFilter(only_cards)
    [(stored,)] = app.engine.database.read(lambda each: each.execute("SELECT log FROM runs").fetchall())
    assert stored[9:] == "INFO card ****\n"
