"""Streams out of a task."""

import asyncio
import threading
from dataclasses import dataclass
from datetime import timedelta

import pytest

from dura import (
    AsyncContext,
    Context,
    Dura,
    EventTimeout,
    GiveUp,
    InvalidValue,
    ItemsDropped,
    Step,
    TaskFailed,
    Unfit,
    current_context,
)
from dura.store.waits import streams
from support.scenarios.kinds import both_kinds, task_of

pytestmark = [pytest.mark.server, pytest.mark.borrowed]


@dataclass
class Token:
    text: str


def shown(items):
    """The values that a reader shows after these items."""
    kept = []
    for item in items:
        kept = [each for each in kept if not item.withdraws(each)] if item.reset else [*kept, item]
    return [each.value for each in kept]


def say(*words):
    for word in words:
        current_context().publish(word)


@both_kinds
def test_items_keep_their_order_and_a_replay_publishes_nothing_again(sandbox, app, kind):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        for turn in range(2):
            say("begin")
            await ctx.step(f"answer {turn}", say, "a", "b")
            await ctx.sleep(f"pause {turn}", 1)
        say("end")

    handle = job.spawn()
    sandbox.advance(seconds=2)
    items = list(handle.stream(str))
    assert [each.value for each in items] == ["begin", "a", "b", "begin", "a", "b", "end"]
    assert [each.step for each in items[:2]] == [None, "answer 0"]
    assert list(handle.stream(after=items[3].number)) == items[4:]


def test_streams_are_separate_and_typed(app):
    @app.task
    def job(ctx: Context) -> None:
        for number in range(600):
            ctx.publish(number, stream="progress")
        ctx.publish(Token("hi"))

    handle = job.spawn()
    assert shown(handle.stream(Token)) == [Token("hi")]
    assert shown(handle.stream(stream="progress")) == list(range(600))


@pytest.mark.parametrize("how", ["error", "crash"])
@pytest.mark.parametrize("kind", ["ordinary", "async", "plain"])
def test_half_an_answer_is_withdrawn_when_its_step_begins_again(sandbox, app, kind, how):
    seen = []

    def answer() -> None:
        say("half")
        if seen:
            return say("whole")
        current_context()._run.store.flush()
        seen.extend(handle.stream(follow=False))
        if how == "error":
            raise ConnectionError
        app.engine.release_task(handle.task_id)
        return say("lost")

    async def job(ctx: AsyncContext) -> None:
        await ctx.step("answer", answer)

    handle = (app.task(answer) if kind == "plain" else task_of(app, kind)(job)).spawn()
    sandbox.advance(seconds=10)
    resumed = list(handle.stream(after=seen[-1].number))
    assert [each.reset for each in resumed] == [True, False, False]
    assert shown(seen + resumed) == ["half", "whole"]
    assert list(handle.stream()) == resumed[1:]


def test_a_step_that_fails_for_good_leaves_nothing_and_others_keep_their_items(app):
    def broken() -> None:
        say("half")
        raise GiveUp("no")

    def handled() -> None:
        say("half")
        current_context().withdraw()
        say("whole")

    @app.task
    async def job(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.step("first", broken), ctx.step("second", handled), return_exceptions=True)

    assert shown(job.spawn().stream()) == ["whole"]


@both_kinds
@pytest.mark.parametrize("end", ["backoff", "last attempt", "give up"])
def test_the_items_of_a_failed_job_are_withdrawn_before_any_retry(sandbox, app, kind, end):
    seen = []

    def job() -> None:
        say("half")
        current_context()._run.store.flush()
        seen.extend(handle.stream(follow=False))
        say("unwritten")
        raise GiveUp("no") if end == "give up" else ConnectionError()

    async def async_job() -> None:
        await asyncio.to_thread(job)

    handle = app.task(attempts=1 if end == "last attempt" else 2)(
        async_job if kind == "async" else job
    ).spawn()
    sandbox.drain()
    assert (handle.status() == "failed", shown(seen)) == (end != "backoff", ["half"])
    assert shown(seen + list(handle.stream(after=seen[-1].number, follow=False))) == []
    assert list(handle.stream(follow=False)) == []


def test_a_failed_job_also_withdraws_the_items_from_before_its_last_spawn(real, clock):
    child = real.task(name="child", queue="unserved")(lambda: None)

    @real.task(attempts=1)
    def job() -> None:
        say("early")
        current_context()._run.store.flush()
        clock.advance(1)
        child.spawn()
        raise ConnectionError

    handle = job.spawn()
    with real.workers(1, queues=["default"]), pytest.raises(TaskFailed):
        handle.result(60)
    assert list(handle.stream()) == []


@both_kinds
def test_a_retry_replaces_only_the_items_since_the_last_step_and_a_failed_task_keeps_them(sandbox, app, kind):
    drafts = ["first draft", "second draft"]

    @task_of(app, kind, attempts=2)
    async def job(ctx: AsyncContext) -> None:
        say("begin")
        await ctx.sleep("think", 60)
        say(drafts.pop(0))
        raise ConnectionError

    handle = job.spawn()
    sandbox.advance(seconds=60)
    assert (drafts, shown(handle.stream(follow=False))) == (["second draft"], ["begin"])
    sandbox.advance(hours=1)
    assert (handle.status(), shown(handle.stream())) == ("failed", ["begin", "second draft"])


def test_the_items_of_earlier_rounds_stay(app):
    @app.task
    def job(ctx: Context, round_: int) -> None:
        say("begin")
        ctx.step("answer", say, round_)
        if round_ < 2:
            ctx.restart(round_ + 1)

    assert shown(job.spawn(0).stream()) == ["begin", 0, "begin", 1, "begin", 2]


def test_a_requeue_from_scratch_withdraws_everything(sandbox, app, done):
    @app.task
    def job(ctx: Context) -> None:
        say(ctx.step("answer", lambda: say(len(done)) or len(done)))
        if not done:
            raise GiveUp("broken")

    handle = job.spawn()
    before = list(handle.stream())
    done.append("repaired")
    app.engine.requeue_task(handle.task_id, keep_checkpoints=False)
    assert (shown(before), shown([*before, *handle.stream(after=before[-1].number)])) == ([0, 0], [1, 1])


def test_only_the_latest_items_are_kept_and_cleanup_removes_them(sandbox, app, monkeypatch):
    monkeypatch.setattr(streams, "KEPT_ITEMS", 10)
    monkeypatch.setattr(streams, "_TRIM_EVERY", 1)

    @app.task
    def job(ctx: Context) -> None:
        say("begin")
        ctx.step("answer", say, *range(30))
        ctx.receive("go on")

    handle = job.spawn()
    sandbox.drain()
    handle.send(None)
    with pytest.raises(ItemsDropped, match="pass after=21") as caught:
        list(handle.stream())
    assert shown(handle.stream(after=caught.value.after)) == list(range(20, 30))
    assert shown(handle.stream(stream="other")) == []
    sandbox.advance(days=2)
    app.engine.cleanup(timedelta(days=1))
    left = "SELECT (SELECT count(*) FROM dura_items), (SELECT count(*) FROM dura_messages)"
    assert app.engine.database.read(lambda store: store.execute(left).fetchone()) == (0, 0)


@pytest.mark.parametrize(
    ("publish", "message"),
    [
        (lambda ctx: ctx.transaction("save", lambda tx: say("saved")), "inside a transaction"),
        (lambda ctx: ctx.step("long", say, "x" * 100_001), "Publish it in parts"),
        (lambda ctx: ctx.withdraw(), "only be called inside a step"),
    ],
)
def test_what_cannot_be_published_fails_the_task(app, publish, message):
    @app.task
    def job(ctx: Context) -> None:
        publish(ctx)

    with pytest.raises(TaskFailed, match=message):
        job.spawn().result()


def test_readers_get_items_while_the_step_executes_and_can_time_out(path):
    app, go_on = Dura(path), threading.Event()

    def answer() -> None:
        say("one")
        go_on.wait(60)
        say("two")

    @app.task
    def job(ctx: Context) -> None:
        ctx.step(Step("answer"), answer)

    async def rest(after):
        go_on.set()
        return [item.value async for item in handle.astream(after=after)]

    handle = job.spawn()
    with app.workers(1):
        first = next(handle.stream())
        with pytest.raises(EventTimeout, match=f"after={first.number}"):
            next(handle.stream(after=first.number, timeout=0.01))
        assert (first.value, asyncio.run(rest(first.number))) == ("one", ["two"])
    app.engine.close()


def test_an_item_that_does_not_fit_is_named_after_the_items_before_it(app):
    handle = app.task(name="mixed")(lambda: say(1, "two", 3)).spawn()
    items = handle.stream(int)
    assert next(items).value == 1
    with pytest.raises(Unfit, match=f"item 2 of task {handle.task_id} .* pass after=2"):
        next(items)
    assert shown(handle.stream(int, after=2)) == [3]
    with pytest.raises(InvalidValue, match="a type is needed"):
        handle.stream([])
