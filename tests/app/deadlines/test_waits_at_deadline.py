"""After a missed deadline, `dura task` and `dura why` say what the task was waiting for."""

import asyncio

import pytest

from dura import AsyncContext, Context, RetryAfter, Step, StoreError
from dura.app.execution.failures import to_settlement
from dura.cli import main
from dura.store.steps.failure_reasons import WAITED

pytestmark = pytest.mark.server


def refuse():
    raise RetryAfter("1h", "no paper")


def refuse_once():
    errors = [RetryAfter(1, "warming up")]

    def call():
        if errors:
            raise errors.pop()

    return call


def miss(sandbox, app, task, *, is_served=True):
    """Let a task begin and miss its deadline, which a worker notices only if the queue is served."""
    handle = task.spawn()
    sandbox.advance(10)
    if not is_served:
        app.engine.pause_queue("default")
    sandbox.advance(50)
    app.engine.resume_queue("default")
    sandbox.drain()
    assert handle.info().failure_reason["type"] == "DeadlineExceeded"
    return handle


def waited(handle):
    return handle.info().failure_reason.get(WAITED)


def printed(capsys, app, handle, command):
    capsys.readouterr()
    assert main([command, app.engine.db_path, handle.task_id]) == 0
    return " ".join(capsys.readouterr().out.split())


WAITS = {
    "pause": (lambda ctx: ctx.step("print", refuse), "to retry step 'print' after RetryAfter: no paper"),
    "function": (lambda ctx: refuse(), "to retry its function after RetryAfter: no paper"),
    "event": (lambda ctx: ctx.wait_for_event("paid"), "for event 'paid'"),
    "sleep": (lambda ctx: ctx.sleep("nap", 600), "in step 'nap'"),
    "question": (lambda ctx: ctx.ask("approve", "Print it?", bool), "in step 'approve'"),
}


@pytest.mark.combining(2)
@pytest.mark.parametrize("is_served", [True, False], ids=["worker", "sweep"])
@pytest.mark.parametrize("owes", [False, True], ids=["plain", "undo"])
@pytest.mark.parametrize("is_async", [False, True], ids=["ordinary", "async"])
@pytest.mark.parametrize("kind", WAITS)
def test_both_commands_name_the_wait(sandbox, app, done, capsys, kind, is_async, owes, is_served):
    (wait, words), layout = WAITS[kind], refuse_once()

    def ordinary(ctx: Context) -> None:
        ctx.step("layout", layout)
        if owes:
            ctx.on_failure("refund", done.append, "refund")
        wait(ctx)

    async def awaiting(ctx: AsyncContext) -> None:
        await ctx.step("layout", layout)
        if owes:
            ctx.on_failure("refund", done.append, "refund")
        await wait(ctx)

    handle = miss(
        sandbox, app, app.task(deadline=60)(awaiting if is_async else ordinary), is_served=is_served
    )
    assert (waited(handle), done) == (words, ["refund"] * owes)
    assert handle.info().failure_reason["message"].rpartition(", ")[0].endswith("by its deadline")
    assert words in printed(capsys, app, handle, "task")
    assert f"→ before its deadline, the task last waited {words}" in printed(capsys, app, handle, "why")


def test_the_wait_is_named_while_the_queue_is_still_paused(sandbox, app):
    @app.task(deadline=60)
    def job(ctx: Context) -> None:
        ctx.wait_for_event("paid")

    handle = job.spawn()
    sandbox.drain()
    app.engine.pause_queue("default")
    sandbox.advance(60)
    assert (handle.status(), waited(handle)) == ("failed", "for event 'paid'")


def test_the_error_of_a_failing_step_is_shown_without_its_secret(sandbox, app, capsys):
    def fetch():
        raise OSError("busy at https://ferry.example/?password=" + "otter" * 2)

    @app.task(deadline=60)
    def job(ctx: Context) -> None:
        ctx.step(Step("fetch", attempts=100), fetch)

    handle = miss(sandbox, app, job)
    for command in ("task", "why"):
        said = printed(capsys, app, handle, command)
        assert "step 'fetch' after OSError: busy" in said
        assert "otterotter" not in said


@pytest.mark.parametrize(("count", "rest"), [(5, []), (6, ["for 1 more"])])
def test_only_the_first_of_many_waits_are_named(sandbox, app, count, rest):
    @app.task(deadline=60)
    async def job(ctx: AsyncContext) -> None:
        await asyncio.gather(*(ctx.wait_for_event(f"part{n}") for n in reversed(range(count))))

    assert (
        waited(miss(sandbox, app, job)).split(", and ") == [f"for event 'part{n}'" for n in range(5)] + rest
    )


def test_a_parent_names_the_child_that_it_waited_for(sandbox, app, done):
    @app.task
    def child(ctx: Context) -> None:
        done.append(ctx.task_id)
        ctx.wait_for_event("paid")

    @app.task(deadline=60)
    def job(ctx: Context) -> None:
        child.spawn().result()

    assert waited(miss(sandbox, app, job)) == f"for task {done[0]!r}"


def test_being_awaited_is_not_named_as_a_wait(sandbox, app):
    @app.task(deadline=60)
    def job(ctx: Context) -> None:
        ctx.wait_for_event("paid")

    @app.task
    def watcher(ctx: Context, task_id: str) -> None:
        job.handle(task_id).result()

    handle = job.spawn()
    watching = watcher.spawn(handle.task_id)
    sandbox.drain()
    assert watching.status() == "sleeping"
    sandbox.advance(60)
    assert waited(handle) == "for event 'paid'"


def test_a_pause_that_is_over_and_the_waits_of_other_tasks_are_not_named(sandbox, app):
    warm_up = refuse_once()

    @app.task
    def other(ctx: Context, pauses: bool) -> None:
        ctx.step("print", refuse) if pauses else ctx.wait_for_event("shipped")

    @app.task(deadline=60)
    def job(ctx: Context) -> None:
        warm_up()
        ctx.wait_for_event("paid")

    other.spawn(True), other.spawn(False)
    assert waited(miss(sandbox, app, job)) == "for event 'paid'"


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE waits SET unreached = 1",
        "UPDATE dura_calls SET reason = NULL",
        "UPDATE checkpoints SET was = 'print'",
    ],
    ids=["unreached wait", "no reason", "finished under a new name"],
)
def test_a_call_that_no_longer_holds_the_task_up_is_not_named(sandbox, app, capsys, change):
    @app.task(deadline=60)
    def job(ctx: Context) -> None:
        ctx.step("layout", int)
        ctx.wait_for_event("paid") if "waits" in change else ctx.step("print", refuse)

    handle = job.spawn()
    sandbox.drain()
    app.engine.database.write(lambda tx: tx.changes(change))
    sandbox.advance(60)
    assert (handle.status(), waited(handle)) == ("failed", None)
    assert "waited" not in printed(capsys, app, handle, "why")


def test_another_failure_names_no_wait(sandbox, app):
    async def crash(ctx):
        await ctx.sleep("nap", 1)
        raise ValueError("torn")

    @app.task(deadline=60, attempts=1)
    async def job(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.step("print", refuse), crash(ctx))

    handle = job.spawn()
    sandbox.advance(10)
    assert (handle.status(), waited(handle)) == ("failed", None)


def test_a_task_fails_at_its_deadline_even_if_its_waits_cannot_be_read(sandbox, app, monkeypatch):
    def unreadable(*args, **kwargs):
        raise StoreError("the store is away")

    @app.task(deadline=60)
    def job(ctx: Context) -> None:
        ctx.wait_for_event("paid")

    monkeypatch.setattr(to_settlement, "with_waits", unreadable)
    assert waited(miss(sandbox, app, job)) is None
