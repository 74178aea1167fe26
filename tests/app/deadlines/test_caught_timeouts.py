"""Async code that catches the cancellation at its timeout completes, and causes a warning."""

import asyncio

import pytest

from dura import AsyncContext, Step, TaskFailed

pytestmark = [pytest.mark.core, pytest.mark.server]


@pytest.fixture(params=["the function", "step 'collect'"])
def place(request):
    return request.param


def declare(app, place, name, function, timeout):
    async def stepped(ctx: AsyncContext) -> str:
        return await ctx.step(Step("collect", timeout=timeout, attempts=1), function)

    if place == "the function":
        return app.task(name=name, timeout=timeout, attempts=1)(function)
    return app.task(name=name)(stepped)


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if "bare `except:`" in each.getMessage()]


def test_a_swallowed_timeout_is_logged_once_for_each_task_name(app, place, caplog):
    async def collect() -> str:
        try:
            await asyncio.Event().wait()
        except:  # noqa: E722
            return "some"
        return "all"

    first, second = (declare(app, place, name, collect, 0.02) for name in ("first", "second"))
    expected = []
    for task in (first, first, second):
        handle = task.spawn()
        assert handle.result(60) == "some"
        expected.append(f"{task.name}: {place} of task {handle.task_id}")
    assert [each.partition(" caught ")[0] for each in warnings(caplog)] == expected[::2]


def test_a_timeout_that_passes_except_exception_fails_without_the_warning(app, place, caplog):
    async def collect() -> str:
        try:
            await asyncio.Event().wait()
        except Exception:  # noqa: BLE001
            return "some"
        return "all"

    with pytest.raises(TaskFailed, match="took longer"):
        declare(app, place, "job", collect, 0.02).spawn().result(60)
    assert not warnings(caplog)


def test_code_that_handles_a_timeout_of_its_own_causes_no_warning(app, place, caplog):
    async def collect() -> str:
        try:
            async with asyncio.timeout(0):
                await asyncio.Event().wait()
        except TimeoutError:
            return "some"
        return "all"

    assert declare(app, place, "job", collect, 3600).spawn().result(60) == "some"
    assert not warnings(caplog)
