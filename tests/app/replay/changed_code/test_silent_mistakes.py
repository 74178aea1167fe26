"""A task that catches a refusal, or repeats a step under another name, goes on, and dura says so once."""

from contextlib import suppress

import pytest

from dura import AsyncContext, Context, InvalidRunState, Monitor, TaskFailed
from dura.records import Want

both_ways = pytest.mark.parametrize("is_async", [False, True])


def found(app, handle):
    with Monitor(app.engine.db_path, clock=app.engine.now) as monitor:
        detail = monitor.snapshot(Want(task_id=handle.task_id)).task
    return [(each.kind, each.step_name) for each in detail.discrepancies]


def spawn(app, done, is_async, *runs, catches=Exception):
    """Spawn a task that makes the calls of the next list in each run. All are steps, except for `nap` and `fail`."""
    plans = iter(runs)

    def call(ctx, name):
        return ctx.sleep(name, "1h") if name == "nap" else ctx.step(name, lambda: done.append(name))

    def names():
        for name in next(plans):
            if name == "fail":
                raise ConnectionError
            yield name

    def job(ctx: Context) -> None:
        for name in names():
            with suppress(catches):
                call(ctx, name)

    async def async_job(ctx: AsyncContext) -> None:
        for name in names():
            with suppress(catches):
                await call(ctx, name)

    return app.task(name="job")(async_job if is_async else job).spawn()


@both_ways
@pytest.mark.parametrize("rest", [[], ["nap"]])
def test_a_caught_refusal_is_reported_once_by_the_first_run(sandbox, app, done, caplog, is_async, rest):
    calls = ["refund", "refund", "refund", *rest]
    handle = spawn(app, done, is_async, calls, calls)
    sandbox.drain()
    assert found(app, handle) == [("refused_call", "refund")]
    sandbox.advance("2h")
    assert (handle.status(), done) == ("completed", ["refund"])
    [line] = [each for each in caplog.messages if "had a rejected call" in each]
    assert "'refund' was called twice" in line


@both_ways
def test_a_refusal_that_fails_the_task_is_no_discrepancy(app, done, is_async):
    handle = spawn(app, done, is_async, ["refund", "refund"], catches=KeyError)
    with pytest.raises(TaskFailed, match="called twice"):
        handle.result()
    assert found(app, handle) == []


def test_a_refusal_that_is_caught_inside_a_step_is_reported(app, done):
    @app.task
    def job(ctx: Context) -> None:
        def agent() -> None:
            with suppress(InvalidRunState):
                ctx.step("refund", done.append, "refund")

        ctx.step("agent", agent)

    handle = job.spawn()
    handle.result()
    assert (done, found(app, handle)) == ([], [("refused_call", "refund")])


@both_ways
@pytest.mark.parametrize(
    ("first", "second"),
    [
        (["refund 9f86d081", "nap"], ["refund 60303ae2", "nap"]),
        (["refund call_1", "nap"], ["refund call_2", "nap"]),
        (["refund call_PwXkqLmZrTbNvYcHdJsGfAeU", "fail"], ["refund call_Ab3dEf6hIj9lMn2pQr5tUv8x"]),
    ],
)
def test_a_step_that_runs_again_with_a_new_id_is_reported(
    sandbox, app, done, caplog, is_async, first, second
):
    handle = spawn(app, done, is_async, first, second)
    sandbox.advance("2h")
    assert (handle.status(), done) == ("completed", [first[0], second[0]])
    assert found(app, handle) == [("repeated_step", first[0])]
    [line] = [each for each in caplog.messages if "under another name" in each]
    assert second[0] in line


@both_ways
@pytest.mark.parametrize(
    ("first", "second"),
    [
        pytest.param(["audit", "nap"], ["nap", "ship"], id="removed"),
        pytest.param(["audit", "nap"], ["check", "nap"], id="replaced"),
        pytest.param(["index v1", "nap"], ["index v2", "nap"], id="new version"),
        pytest.param(["apology", "tidy", "fail"], ["deliver", "tidy"], id="except and finally"),
        pytest.param(["log in 1", "fetch", "fail"], ["log in 2", "fetch"], id="one for each attempt"),
        pytest.param(["batch 1", "nap"], ["nap", "batch 2"], id="remaining work"),
    ],
)
def test_other_unreached_steps_are_no_discrepancy(sandbox, app, done, is_async, first, second):
    handle = spawn(app, done, is_async, first, second)
    sandbox.advance("2h")
    assert (handle.status(), found(app, handle)) == ("completed", [])
    assert set(done) == {*first, *second} - {"nap", "fail"}
