"""A step that shows any sign of life does not hang."""

import asyncio
import logging
from queue import Queue

import pytest

from dura import AsyncContext, Context
from dura.monitor.format.cells import plain
from dura.monitor.task.explain import sentence
from monitor.problems.tasks.incidents import Shop
from support.processes.waiting import wait_until
from support.stores.pools import hurry

SIGNS = {
    "item": lambda ctx: ctx.publish("word"),
    "log": lambda ctx: logging.getLogger("shop").warning("still here"),
    "progress": lambda ctx: ctx.progress(1, 2),
}


@pytest.fixture
def shop(engine, path, clock, monkeypatch):
    hurry(monkeypatch)
    shop = Shop(engine, path, clock)
    shop.signs = Queue()

    @shop.app.task(name="answer")
    def answer(ctx: Context) -> None:
        def write():
            shop.hanging.append("write")
            for sign in iter(shop.signs.get, None):
                sign(ctx)

        ctx.step("model", write)

    @shop.app.task(name="prepare")
    def prepare(ctx: Context) -> None:
        shop.hanging.append("prepare")
        for sign in iter(shop.signs.get, None):
            sign(ctx)

    @shop.app.task(name="listen")
    async def listen(ctx: AsyncContext) -> None:
        def call():
            shop.hanging.append("call")
            shop.unstuck.wait()

        await asyncio.gather(ctx.step("call", call), ctx.receive("note"))

    shop.start_pool(workers=1)
    yield shop
    shop.signs.put(None)
    shop.close()


def hangs(shop, name):
    task_id = shop.spawn(name)
    shop.settle(running=1)
    shop.clock.advance(7200)
    wait_until(lambda: (end := shop.why(task_id)[-1]).cause == "hung" and end.step and end.step.step_name)
    return task_id


@pytest.mark.parametrize("sign", SIGNS)
def test_a_step_hangs_only_from_its_last_sign_of_life_on(shop, sign):
    task_id = hangs(shop, "answer")
    shop.signs.put(SIGNS[sign])
    wait_until(lambda: shop.why(task_id)[-1].cause == "running")
    shop.clock.advance(3600)
    assert shop.why(task_id)[-1].cause == "hung"
    said = plain(sentence(shop.why(task_id), shop.clock()))
    assert said.endswith("has been in step model for 3h, without progress for 1h")


def test_work_before_the_first_step_that_logs_neither_hangs_nor_stops_the_queue_behind_it(shop):
    task_id = shop.spawn("prepare")
    shop.settle(running=1)
    waiting = shop.spawn("mail")
    shop.clock.advance(7200)
    wait_until(lambda: (end := shop.why(task_id)[-1]).cause == "hung" and end.step)
    shop.signs.put(SIGNS["log"])
    wait_until(lambda: [reason.cause for reason in shop.why(waiting)] == ["workers_busy", "running"])
    assert not {"hung", "not_taken", "no_pool"} & {problem.kind for problem in shop.problems()}


def test_reading_a_message_is_a_sign_of_life(shop):
    task_id = hangs(shop, "listen")
    shop.app.tasks["listen"].handle(task_id).send("hello")
    wait_until(lambda: shop.why(task_id)[-1].cause == "running")
