"""`check_replay` names the line at which a replay goes another way, and passes functions that keep the rules."""

import asyncio
import bdb
import io
import linecache
import logging
import random
import sys
import time
from datetime import UTC, datetime

import pytest

from dura import AsyncContext, Context, GiveUp
from dura.testing import ReplayDiverged


def line_of(sandbox, task):
    with pytest.raises(ReplayDiverged) as raised:
        sandbox.check_replay(task)
    return linecache.getline(raised.value.filename, raised.value.lineno).strip(), str(raised.value)


def test_a_branch_on_chance_is_found_at_its_condition(app, sandbox):
    chance = random.Random(1)

    @app.task
    def job(ctx: Context) -> None:
        ctx.step("charge", int)
        if chance.random() < 0.5:
            ctx.step("ship", int)
        else:
            ctx.step("refund", int)

    line, message = line_of(sandbox, job)
    assert line == "if chance.random() < 0.5:"
    assert "Before, the task called 'ship'. In the replay, it called 'refund'." in message


def test_a_global_that_a_step_changes_is_found_in_an_async_function(app, sandbox, done):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        await ctx.sleep("first", 86_400)
        if not done:
            await ctx.step("greet", done.append, 1)

    assert line_of(sandbox, job)[0] == "if not done:"


def test_a_local_that_a_step_fills_is_found_in_the_next_arguments(app, sandbox):
    @app.task
    def job(ctx: Context) -> None:
        cart = []
        ctx.step("load", lambda: cart.append("tea"))
        ctx.step("price", len, cart)

    line, message = line_of(sandbox, job)
    assert line == 'ctx.step("price", len, cart)'
    assert "with [['tea']]. In the replay, it called 'price' with [[]]" in message


def test_the_clock_is_found_although_it_has_hardly_moved(app, sandbox):
    @app.task
    def job(ctx: Context) -> None:
        if datetime.now(UTC).year > 2000:  # noqa: TID251
            ctx.step("call", int)

    assert line_of(sandbox, job)[0].startswith("if datetime.now(UTC)")


@pytest.mark.parametrize(
    "read",
    [lambda: time.localtime(), lambda: time.gmtime(), lambda: time.ctime(), lambda: time.strftime("%Y")],
    ids=["localtime", "gmtime", "ctime", "strftime"],
)
def test_the_other_clocks_of_the_standard_library_are_found(app, sandbox, read):
    @app.task
    def job(ctx: Context) -> None:
        read()

    assert "This line reads the clock" in line_of(sandbox, job)[1]


def test_logging_and_the_conversion_of_a_stored_time_do_not_count_as_reads(app, sandbox):
    class Stamped(logging.Formatter):
        def formatTime(self, record, datefmt=None):  # noqa: N802
            return time.strftime("at %H")

    logger, handler = logging.Logger("shop"), logging.StreamHandler(lines := io.StringIO())
    handler.setFormatter(Stamped("%(asctime)s %(message)s"))
    logger.addHandler(handler)

    @app.task
    def job(ctx: Context) -> list[str]:
        logger.info("charging")
        stored = ctx.step("now", int, 86_400 * 400)
        return [time.strftime("%Y", time.localtime(stored)), time.ctime(stored)[-4:]]

    assert sandbox.check_replay(job).result() == ["1971", "1971"]
    assert lines.getvalue().startswith("at ")


@pytest.mark.parametrize("stays", [True, False])
def test_a_debugger_stops_in_a_checked_task_and_may_leave(app, sandbox, done, stays):
    @app.task
    def job(ctx: Context) -> None:
        if not done:
            ctx.step("greet", done.append, 1)

    class Debugger(bdb.Bdb):
        def user_line(self, frame):
            if frame.f_code.co_name == "job":
                stops.append(linecache.getline(__file__, frame.f_lineno).strip())
                if not stays:
                    self.clear_all_breaks()
            self.set_continue()

    stops, debugger, before = [], Debugger(), sys.gettrace()
    debugger.set_break(__file__, job.definition.fn.__code__.co_firstlineno + 2)
    try:
        line, _ = debugger.runcall(line_of, sandbox, job)
    finally:
        debugger.clear_all_breaks()
        sys.settrace(before)
    assert line == "if not done:"
    assert stops == [line] * (2 if stays else 1)


def test_a_sound_task_runs_each_step_once_and_is_checked_beyond_its_question(app, sandbox, done):
    @app.task
    def child(ctx: Context, number: int) -> int:
        return ctx.step("double", lambda: 2 * number)

    @app.task
    async def job(ctx: AsyncContext) -> int:
        await ctx.step("now", lambda client: time.time(), object())  # noqa: TID251
        await asyncio.gather(ctx.step("a", done.append, "a"), ctx.sleep("day", 86_400))
        ctx.on_failure("undo", done.append, "undo")
        if not await ctx.ask("ship", "Ship?", timeout=60):
            raise GiveUp("no")
        return sum(await ctx.map("children", child, [1, 2]))

    handle = sandbox.check_replay(job)
    app.answer(handle, True)
    assert (handle.result(), done) == (6, ["a"])


@pytest.mark.parametrize("call", ["lambda", "map"])
def test_chance_is_found_in_a_lambda_and_in_items(app, sandbox, call):
    chance, child = random.Random(1), app.task(name="child")(lambda item: item)

    @app.task
    def job(ctx: Context) -> None:
        key = chance.random()
        ctx.step("pay", lambda: key) if call == "lambda" else ctx.map("pay", child, [key])

    assert "called 'pay' with [0.13" in line_of(sandbox, job)[1]
