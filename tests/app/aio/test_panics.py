"""Exceptions that derive directly from `BaseException`, as the panic of a Rust extension does."""

from dataclasses import dataclass

import pytest

from dura import AsyncContext, Step, TaskFailed
from support.scenarios.kinds import both_kinds, task_of


class Panic(BaseException):
    pass


@both_kinds
@pytest.mark.parametrize("error", [Panic, GeneratorExit])
def test_panic_fails_the_attempt_and_the_undo_steps_run(real, done, kind, error):
    @task_of(real, kind, attempts=1, ask_before_undo=False)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", done.append, "charged")
        ctx.on_failure("refund", done.append, "refunded")
        raise error("no entry found for key")

    with real.workers(1), pytest.raises(TaskFailed, match=error.__name__):
        order.spawn().result(60)
    assert done == ["charged", "refunded"]


@pytest.mark.parametrize("error", [Panic, GeneratorExit])
def test_panic_in_an_async_step_fails_the_attempt(real, done, error):
    async def parse() -> None:
        done.append("called")
        raise error("no entry found for key")

    @real.task(attempts=1)
    async def report(ctx: AsyncContext) -> None:
        await ctx.step(Step("parse", attempts=1), parse)

    with real.workers(1), pytest.raises(TaskFailed, match=error.__name__):
        report.spawn().result(60)
    assert done == ["called"]


def test_pytest_fail_in_an_async_task_reaches_the_test_of_a_sandbox(app, sandbox):
    @app.task(attempts=1)
    async def report() -> None:
        pytest.fail("it must not be called")

    report.spawn()
    with pytest.raises(pytest.fail.Exception, match="must not be called"):
        sandbox.drain()


@dataclass
class Document:
    text: str

    def __post_init__(self) -> None:
        if self.text == "damaged":
            raise Panic("no entry found for key")


def test_panic_while_the_arguments_are_read_fails_the_task(real):
    @real.task(attempts=1)
    async def index(document: Document) -> None: ...

    document = {"text": "damaged"}
    task_id = real.engine.spawn_task(name="index", params={"document": document}, max_attempts=1).task_id
    with real.workers(1), pytest.raises(TaskFailed, match="Panic"):
        index.handle(task_id).result(60)
