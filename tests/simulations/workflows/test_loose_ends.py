"""Generated async programs with timeouts that are already over, and branches that outlive their functions.

A ledger is the judge: a timeout takes one of its two ways in all replays, and a cancellation undoes every booking.
"""

import asyncio
import threading
from collections import Counter
from contextvars import Context
from random import Random
from textwrap import indent

import pytest

from dura import AsyncContext, Dura
from dura.app.execution.calling_code import current_attempt
from support.processes.waiting import wait_until
from support.runner.searching import usual_or_new

pytestmark = pytest.mark.search

TIMEOUT = """\
child = await drive.options(key="{name}").aspawn()
try:
    async with asyncio.timeout({seconds}):
        await {call}
except TimeoutError:
    await child.aresult()
    await ctx.step("late {name}", ledger.append, ("late", "{name}"))
else:
    await ctx.step("met {name}", ledger.append, ("met", "{name}"))
await ctx.sleep("after {name}", "1h")
"""

BRANCH = """\
async def branch():
    await ctx.step("book", book_late, ctx.task_id)
    ctx.on_failure("refund", ledger.append, ("refund", "branch"))
ctx.locals["branch"] = asyncio.create_task(branch())
await ctx.step("last", booking.wait, 60)
"""

OTHERS = (
    'await ctx.step("{name}", int)\n',
    'await ctx.sleep("{name}", "20m")\n',
    'await ctx.step("{name}", ledger.append, ("book", "{name}"))\n'
    'ctx.on_failure("undo {name}", ledger.append, ("refund", "{name}"))\n',
)


def generate(dice):
    body = ""
    for number in range(dice.randint(1, 4)):
        call = dice.choice(
            [
                "child.aresult()",
                "child.aresult()",
                f"ctx.sleep('in {number}', 60)",
                f"ctx.step('in {number}', int)",
            ]
        )
        statement = TIMEOUT if dice.random() < 0.5 else dice.choice(OTHERS)
        body += statement.format(name=f"s{number}", seconds=dice.choice([-60, 0, 0, 30, 3600]), call=call)
    return "async def main(ctx: AsyncContext):\n" + indent(body + BRANCH * (dice.random() < 0.5), "    ")


@pytest.mark.parametrize("seed", usual_or_new(range(12)))
def test_a_program_takes_one_way_and_undoes_all_bookings(engine, clock, seed):
    dice, app, ledger = Random(seed), Dura(engine.db_path), []
    app.use(engine)
    source = generate(dice)
    is_cancelled = "branch" in source and dice.random() < 0.7
    booking = threading.Event()

    @app.task
    async def drive(ctx: AsyncContext):
        await ctx.sleep("road", "10m")

    def book_late(task_id):
        booking.set()
        if is_cancelled:
            run = current_attempt.get().run
            wait_until(lambda: run.replay.has_returned)
            Context().run(engine.cancel_task, task_id)
            wait_until(lambda: run.claim.handler.driver.is_unwanted)  # The pool has noticed it.
        ledger.append(("book", "branch"))

    names = {"asyncio": asyncio, "AsyncContext": AsyncContext, "__name__": __name__, **locals()}
    exec(source, names)
    handle = app.task(names["main"]).spawn()

    def has_ended():
        seconds = engine.seconds_until_due()
        if seconds and seconds > 0 and not engine.task_counts_by_state().keys() & {"pending", "running"}:
            clock.advance(seconds)
            for signal in engine.database.work_signals:
                signal.notify()
        return handle.info().ended_at

    with app.workers(2):
        wait_until(has_ended)
        assert handle.status() == ("cancelled" if is_cancelled else "completed"), source

    def named(*kinds):
        return Counter(name for kind, name in ledger if kind in kinds)

    assert list(named("late", "met").values()) == [1] * source.count("asyncio.timeout"), source
    assert named("book").total() == source.count("on_failure"), source
    assert named("refund") == (named("book") if is_cancelled else {}), source
