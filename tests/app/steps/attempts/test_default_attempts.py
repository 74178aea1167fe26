"""`Dura(attempts=..., retry=...)` applies wherever a step or a task does not set that option itself."""

from datetime import datetime
from itertools import pairwise
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, InvalidValue, RetryStrategy, Step
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of


def every(seconds: float) -> RetryStrategy:
    return RetryStrategy(kind="fixed", base_seconds=seconds)


def about(pauses: list[float]) -> object:
    return pytest.approx(pauses, rel=0.25)


class Outage:
    """A function that always fails, and the times of its calls."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox, self._calls = sandbox, list[datetime]()

    def call(self, *_: object) -> None:
        self._calls.append(self._sandbox.now)
        raise ConnectionError("503")

    def pauses(self) -> list[float]:
        """Let all attempts happen, and return the seconds between them. Jitter adds up to a fifth to each."""
        self._sandbox.advance(days=1)
        return [(later - earlier).total_seconds() for earlier, later in pairwise(self._calls)]


@pytest.fixture
def app(sandbox: Sandbox) -> Dura:
    return Dura("app.db", attempts=7, retry=every(100))


@pytest.fixture
def outage(sandbox: Sandbox) -> Outage:
    return Outage(sandbox)


OWN_OPTIONS = pytest.mark.parametrize(
    ("options", "pauses"),
    [
        ({}, [100] * 6),
        ({"attempts": 5}, [100] * 4),  # Five is also the default of dura.
        ({"retry": every(30)}, [30] * 6),
        ({"attempts": 2, "retry": every(30)}, [30]),
    ],
    ids=["none", "attempts", "retry", "both"],
)


@pytest.mark.combining(2)
@both_kinds
@OWN_OPTIONS
@pytest.mark.parametrize("call", ["step", "transaction", "on_failure"])
def test_a_step_takes_what_it_lacks_from_the_application_and_not_from_its_task(
    app, outage, kind, call, options, pauses
):
    @task_of(app, kind, attempts=3, retry=every(7))
    async def order(ctx: AsyncContext) -> None:
        step = Step("call", **options) if options else "call"
        if call == "on_failure":
            ctx.on_failure(step, outage.call)
            raise GiveUp("no")
        await getattr(ctx, call)(step, outage.call)

    handle = order.spawn()
    assert (outage.pauses(), handle.status()) == (about(pauses), "failed")


@both_kinds
@OWN_OPTIONS
def test_the_step_of_on_exit_takes_what_it_lacks_from_the_application(app, outage, kind, options, pauses):
    def ordinary(ctx: Context) -> None:
        with ctx.on_exit(Step("stop", **options), outage.call):
            pass

    async def awaited(ctx: AsyncContext) -> None:
        async with ctx.on_exit(Step("stop", **options), outage.call):
            pass

    app.task(awaited if kind == "async" else ordinary).spawn()
    assert outage.pauses() == about(pauses)


@both_kinds
def test_a_poll_has_the_defaults_of_the_application(app, outage, kind):
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.poll("packed", outage.call, every=1)

    order.spawn()
    assert outage.pauses() == about([100] * 6)


@pytest.mark.combining(2)
@OWN_OPTIONS
@pytest.mark.parametrize("spawn", ["by the task", "by name"])
@pytest.mark.parametrize("kind", ["ordinary", "async", "without a context"])
def test_a_task_takes_what_it_lacks_from_the_application(app, outage, kind, spawn, options, pauses):
    async def order(ctx: AsyncContext) -> None:
        outage.call()

    def job() -> None:
        outage.call()

    task: Any = (
        app.task(job, name="order", **options)
        if kind == "without a context"
        else task_of(app, kind, **options)(order)
    )
    task.spawn() if spawn == "by the task" else app.engine.spawn_task(name="order", params={})
    assert outage.pauses() == about(pauses)


@both_kinds
def test_without_these_options_a_step_has_five_attempts_with_growing_pauses(sandbox, outage, kind):
    @task_of(Dura("app.db"), kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("call", outage.call)

    order.spawn()
    assert outage.pauses() == about([1, 4, 16, 64])


@pytest.mark.parametrize(
    "options", [{"attempts": 0}, {"attempts": "3"}, {"retry": 60}, {"ask_before_undo": "yes"}]
)
def test_a_wrong_default_is_refused(options):
    with pytest.raises(InvalidValue, match=next(iter(options))):
        Dura("app.db", **options)
