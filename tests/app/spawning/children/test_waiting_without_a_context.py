"""A task without a context may not wait for another task of its store, since it could not resume."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import copy_context

import pytest

from dura import Context, Dura, EventTimeout, RetryAfter, TaskFailed
from dura.testing import UnsafeDeploy, check_deploy


@pytest.fixture(params=["app", "real"], ids=["sandbox", "workers"])
def either(request, server):
    app = request.getfixturevalue(request.param)
    return app, (lambda: app.workers(2)) if request.param == "real" else nullcontext


@pytest.mark.parametrize("how", ["ordinary", "async", "gather", "own loop", "thread"])
@pytest.mark.parametrize("has_ended", [False, True])
def test_a_wait_fails_the_task_once_whatever_it_catches(either, done, how, has_ended):
    app, workers = either
    child = app.task(name="child")(lambda: 7)

    def ordinary() -> None:
        done.append("began")
        with suppress(Exception):
            if how == "own loop":
                asyncio.run(awaited.aresult())
            elif how == "thread":
                with ThreadPoolExecutor(1) as threads:
                    threads.submit(copy_context().run, awaited.result).result()
            else:
                awaited.result()
        done.append("went on")

    async def awaiting() -> None:
        done.append("began")
        with suppress(Exception):
            await (
                awaited.aresult(5) if how == "async" else asyncio.gather(awaited.aresult(), awaited.aresult())
            )
        done.append("went on")

    job = app.task(name="job", attempts=3)(awaiting if how in ("async", "gather") else ordinary)
    with workers():
        awaited = child.options(delay=0 if has_ended else "1d").spawn()
        if has_ended:
            awaited.result(60)
        with pytest.raises(TaskFailed, match="Add a `ctx` parameter, move every effect into"):
            job.spawn().result(60)
    assert done == ["began"]
    assert awaited.status() == ("completed" if has_ended else "sleeping")


@pytest.mark.parametrize("is_async", [False, True])
def test_a_timeout_of_zero_only_reads(either, is_async):
    app, workers = either
    child = app.task(name="child")(lambda: 7)
    unserved = app.task(name="unserved", queue="paused")(lambda: 8)
    app.engine.pause_queue("paused")

    def ordinary() -> int:
        with pytest.raises(EventTimeout):
            unserved.spawn().result(timeout=0)
        return ended.result(timeout=0)

    async def awaiting() -> int:
        with pytest.raises(EventTimeout):
            await (await unserved.aspawn()).aresult(timeout=0)
        return await ended.aresult(timeout=0)

    job = app.task(name="job")(awaiting if is_async else ordinary)
    with workers():
        (ended := child.spawn()).result(60)
        assert job.spawn().result(60) == 7


@pytest.mark.parametrize("is_async", [False, True])
def test_a_sandbox_runs_no_child_for_a_timeout_of_zero(app, done, is_async):
    """The test would pass, although workers have hardly ever finished the child by then."""
    child = app.task(name="child")(lambda: done.append("child"))

    def ordinary() -> None:
        with suppress(EventTimeout):
            child.spawn().result(timeout=0)
        done.append("job")

    async def awaiting() -> None:
        with suppress(EventTimeout):
            await (await child.aspawn()).aresult(timeout=0)
        done.append("job")

    app.task(name="job")(awaiting if is_async else ordinary).spawn().result()
    assert done == ["job", "child"]


def test_it_may_wait_for_a_task_of_another_store(sandbox, app):
    other = Dura("other.db").task(name="other")(lambda: 7)
    assert app.task(name="job")(lambda: other.spawn().result()).spawn().result() == 7


@pytest.mark.parametrize("has_spawned", [False, True])
def test_a_dry_run_flags_a_begun_task_that_gains_a_context(sandbox, app, has_spawned):
    child = app.task(name="child")(lambda: None)

    @app.task
    def job() -> None:
        if has_spawned:
            child.spawn()
        raise RetryAfter(3600)

    job.spawn()
    sandbox.drain()
    deployed = Dura(app.path)
    new_child = deployed.task(name="child")(lambda: None)

    @deployed.task(name="job")
    def with_context(ctx: Context) -> None:
        new_child.spawn().result()

    with (
        pytest.raises(UnsafeDeploy, match="would spawn its children again") if has_spawned else nullcontext()
    ):
        check_deploy(deployed)
