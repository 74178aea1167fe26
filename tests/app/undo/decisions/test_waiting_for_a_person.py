"""With the default settings, an accident undoes nothing, and a task that waits for a person holds up only its lock."""

from functools import partial

import pytest

from dura import AsyncContext, Context, Every, Limit, Notice, Step
from dura.base.reserved_names import UNDO_QUESTION
from support.scenarios.kinds import both_kinds, task_of

ONCE = Step("work", attempts=1)


def fail() -> None:
    raise ConnectionError("away")


def waiting(app) -> list[str]:
    return sorted(each.task_id for each in app.engine.open_questions() if each.step == UNDO_QUESTION)


@pytest.fixture
def booking(app, done):
    """Make a task with an undo step. Its argument says whether it meets an outage, rests for a month, or ends."""

    def make(kind: str = "ordinary", **options):
        @task_of(app, kind, **options)
        async def booking(ctx: AsyncContext, how: str) -> None:
            ctx.on_failure("release", done.append, "release")
            await ctx.step("book", done.append, how)
            if how == "outage":
                await ctx.step(ONCE, fail)
            elif how == "rest":
                await ctx.sleep("rest", "30d")

        return booking

    return make


def test_a_task_without_on_failure_steps_cleans_up_and_fails(app, sandbox, done):
    @app.task
    def build(ctx: Context) -> None:
        with ctx.on_exit("stop", done.append, "stop"):
            ctx.step(ONCE, fail)

    handle = build.spawn()
    sandbox.drain()
    assert (handle.status(), done) == ("failed", ["stop"])


@both_kinds
def test_a_deadline_decides_if_nobody_does(app, sandbox, booking, done, kind):
    handle = booking(kind, deadline="1d").spawn("outage")
    sandbox.advance("23h")
    assert (waiting(app), done) == ([handle.task_id], ["outage"])
    sandbox.advance("1h")
    assert (handle.status(), waiting(app), done) == ("failed", [], ["outage", "release"])


@both_kinds
def test_a_waiting_task_keeps_its_lock_until_it_has_undone_its_steps(app, sandbox, booking, done, kind):
    task = booking(kind, limit=Limit("account", 1))
    first, _ = task.spawn("outage"), task.spawn("next")
    sandbox.advance("1d")
    assert done == ["outage"]
    app.answer(first, "fail")
    sandbox.drain()
    assert done == ["outage", "release", "next"]


@both_kinds
@pytest.mark.parametrize("decision", ["cancel", "deadline", "fail"])
def test_a_waiting_task_frees_a_larger_limit_and_needs_no_slot_to_undo(
    app, sandbox, booking, done, kind, decision
):
    task = booking(kind, limit=Limit("docks", 2))
    first = task.options(deadline="2d").spawn("outage")
    task.spawn("rest"), task.spawn("rest")
    sandbox.advance("1d")
    assert (done, app.engine.check()) == (["outage", "rest", "rest"], ())
    {
        "cancel": first.cancel,
        "deadline": partial(sandbox.advance, "1d"),
        "fail": partial(app.answer, first, "fail"),
    }[decision]()
    sandbox.drain()
    assert done[3:] == ["release"]


def test_a_resumed_task_waits_for_a_slot_of_a_larger_limit(app, sandbox, booking, done):
    task = booking(limit=Limit("docks", 2))
    first, *_ = task.spawn("outage"), task.spawn("rest"), task.spawn("rest")
    sandbox.advance("1d")
    app.answer(first, "again")
    sandbox.advance("1d")
    assert (first.status(), first.info().attempts) == ("sleeping", 2)
    sandbox.advance("30d")
    assert first.info().attempts == 3


def test_a_schedule_does_not_wait_for_a_waiting_task(app, sandbox, booking):
    app.schedule("nightly", Every("1d", overlap="skip"), booking(), "outage")
    sandbox.add(app)
    sandbox.advance("3d")
    assert len(waiting(app)) == 3


def test_the_notice_for_failures_is_sent_if_there_is_none_for_questions(app, sandbox, booking, done):
    @app.on_failure
    @app.task
    def tell(notice: Notice) -> None:
        done.append((notice.kind, notice.error))

    booking().spawn("outage")
    sandbox.drain()
    assert done == ["outage", ("failure", "ConnectionError")]


@pytest.mark.parametrize("registers", [False, True])
def test_a_task_asks_if_only_the_replay_finds_its_undo_step(app, sandbox, done, registers):
    @app.task
    def order(ctx: Context) -> None:
        ctx.step("charge", done.append, "charge")
        if registers:
            ctx.on_failure("refund", done.append, "refund")
        ctx.wait_for_event("packed")

    handle = order.spawn()
    sandbox.drain()
    app.emit("packed")
    claimed = app.engine.claim_task(worker_id="crashing")
    app.engine.fail_run(run_id=claimed.run_id, reason={"type": "Lost", "message": "gone"}, retryable=False)
    sandbox.drain()
    assert (handle.status(), done) == ("sleeping" if registers else "failed", ["charge"])
    if registers:
        app.answer(handle, "fail")
        sandbox.drain()
        assert (handle.status(), done) == ("failed", ["charge", "refund"])
