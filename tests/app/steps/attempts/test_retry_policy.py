"""The options `retry` and `give_up_on`, and the log of a final failure."""

import asyncio
import logging
from itertools import pairwise

import pytest

from dura import AsyncContext, Context, InvalidValue, RetryStrategy, Step, TaskFailed

pytestmark = pytest.mark.core


@pytest.fixture(params=["task", "step", "async step"])
def pauses(request, sandbox, app):
    """Runs a function that raises these errors, with options. Returns the seconds between its calls."""

    def pauses(errors, **options):
        times = []

        def fail() -> None:
            times.append(sandbox.now)
            raise errors[len(times) - 1]

        def with_step(ctx: Context) -> None:
            ctx.step(Step("call", **options), fail)

        async def with_async_step(ctx: AsyncContext) -> None:
            await ctx.step(Step("call", **options), fail)

        function = {"task": fail, "step": with_step, "async step": with_async_step}[request.param]
        handle = app.task(**options if function is fail else {})(function).spawn()
        sandbox.advance(hours=1)
        with pytest.raises(TaskFailed, match=type(errors[len(times) - 1]).__name__):
            handle.result()
        return [(later - earlier).total_seconds() for earlier, later in pairwise(times)]

    return pauses


def test_the_default_pauses_stay(pauses):
    assert pauses([OSError()] * 5) == [1, 4, 16, 64]


def test_a_strategy_sets_the_pauses(pauses):
    retry = RetryStrategy(kind="exponential", base_seconds=2, factor=3, max_seconds=30, jitter_factor=0)
    assert pauses([OSError()] * 5, retry=retry) == [2, 6, 18, 30]


def test_a_renamed_step_keeps_its_pause_when_another_branch_wakes_the_task(app, sandbox, done):
    retry = RetryStrategy(kind="fixed", base_seconds=600, jitter_factor=0)

    def pay() -> None:
        done.append(sandbox.now)
        raise ConnectionError("away")

    @app.task
    async def job(ctx: AsyncContext) -> None:
        step = Step("pay", was="charge", attempts=2, retry=retry)
        await asyncio.gather(ctx.step(step, pay), ctx.sleep("remind", 60))

    job.spawn()
    sandbox.advance(hours=1)
    first, second = done
    assert (second - first).total_seconds() == 600


def test_jitter_adds_up_to_its_share(pauses):
    found = pauses([OSError()] * 5, retry=RetryStrategy(kind="fixed", base_seconds=100, jitter_factor=0.5))
    assert all(100 <= each <= 150 for each in found)
    assert len(set(found)) > 1


@pytest.mark.parametrize("which", [LookupError, (TypeError, KeyError), lambda error: error.args == (404,)])
def test_an_exception_that_is_not_worth_another_attempt_ends_them(pauses, which):
    assert pauses([OSError(503), KeyError(404)], give_up_on=which) == [1]


def test_the_attempts_go_on_if_the_function_of_give_up_on_fails(pauses):
    assert pauses([OSError()] * 2, attempts=2, give_up_on=lambda error: error.response) == [1]


def test_only_the_final_failure_is_logged_as_an_error_with_its_exception(pauses, caplog):
    errors = [OSError("first"), ValueError("last")]
    pauses(errors, attempts=2)
    [logged] = [record.exc_info[1] for record in caplog.records if record.levelno >= logging.ERROR]
    assert errors[1] in (logged, logged.__cause__)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"retry": 5}, "retry must be a RetryStrategy"),
        ({"give_up_on": [ValueError]}, "a tuple of exception classes"),
        ({"give_up_on": int}, "an exception class"),
    ],
)
def test_a_policy_that_cannot_work_is_refused(app, options, message):
    with pytest.raises(InvalidValue, match=message):
        Step("call", **options)
    with pytest.raises(InvalidValue, match=message):
        app.task(name="call", **options)(lambda: None)
