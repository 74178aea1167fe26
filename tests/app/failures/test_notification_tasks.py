"""Notices: tasks that are spawned when another one fails for good or asks a question."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from dura import (
    AsyncContext,
    Context,
    Debounce,
    Dura,
    GiveUp,
    InvalidValue,
    Notice,
    Question,
    Step,
    StepFailed,
    StoreError,
    current_context,
)
from dura.store.spawning.task_rules import Change, write
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of
from support.stores.claims import claim
from support.stores.stores import refusing


@pytest.fixture
def notices(app: Dura) -> list[Notice]:
    """Of both kinds."""
    found: list[Notice] = []

    @app.on_question
    @app.on_failure
    @app.task(queue="mail")
    def tell(notice: Notice) -> None:
        found.append(notice)

    return found


def fail() -> None:
    raise ConnectionError("away")


# --- failures -------------------------------------------------------------------------------------------------------------


@both_kinds
def test_failure_is_told_once_after_the_last_attempt_and_the_undo_steps(
    app: Dura, sandbox: Sandbox, notices: list[Any], kind: str
) -> None:
    @task_of(app, kind, queue="orders", ask_before_undo=False)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", notices.append, "refunded")
        await ctx.step(Step("charge", attempts=3), fail)

    handle = order.spawn()
    sandbox.advance(hours=1)
    facts = {"task_id": handle.task_id, "name": "order", "queue": "orders"}
    assert notices == [
        "refunded",
        Notice(kind="failure", step="charge", error="ConnectionError", message="away", **facts),
    ]


class TokenError(Exception):
    pass


@pytest.mark.parametrize("asks", [False, True])
@pytest.mark.parametrize(
    "error",
    [
        ConnectionError("cannot reach https://shop:hunter2@crm.invalid/api"),
        OSError("503 for /look-up?key=hunter2"),
        ValueError("refused iban=hunter2"),
        TokenError("hunter2"),
    ],
    ids=repr,
)
def test_message_hides_what_the_log_hides(
    app: Dura,
    sandbox: Sandbox,
    notices: list[Notice],
    monkeypatch: pytest.MonkeyPatch,
    error: Exception,
    asks: bool,
) -> None:
    monkeypatch.setenv("DURA_HIDE", "iban")

    def call() -> None:
        raise error

    @app.task(ask_before_undo=asks)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        ctx.step(Step("call", attempts=1), call)

    order.spawn()
    sandbox.drain()
    [notice] = notices
    assert notice.kind == ("question" if asks else "failure")
    assert str(error).replace("hunter2", "[hidden]") in notice.message
    assert "hunter2" not in repr(notice)


def test_details_stay_whole_and_a_bad_pattern_loses_no_notice(
    app: Dura, sandbox: Sandbox, notices: list[Notice], monkeypatch: pytest.MonkeyPatch
) -> None:
    link = "https://shop.invalid/review?sig=s1"

    @app.task
    def order(ctx: Context) -> None:
        monkeypatch.setenv("DURA_HIDE", "-")
        ctx.ask("ship", f"Ship {link}", details=link)

    order.spawn()
    sandbox.drain()
    assert [(each.message, each.details) for each in notices] == [
        ("Ship https://shop.invalid/review?sig=[hidden]", link)
    ]


def test_caught_failures_and_cancellations_are_not_told(
    app: Dura, sandbox: Sandbox, notices: list[Notice]
) -> None:
    @app.task
    def job(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        with suppress(StepFailed):
            ctx.step(Step("call", attempts=1), fail)
        ctx.sleep("nap", 1)

    handles = job.spawn(), job.spawn()
    sandbox.drain()
    handles[1].cancel()
    sandbox.advance(1)
    assert ([handle.status() for handle in handles], notices) == (["completed", "cancelled"], [])


def test_child_and_parent_are_both_told_and_so_is_a_failure_after_a_requeue(
    app: Dura, sandbox: Sandbox, notices: list[Notice]
) -> None:
    @app.task(attempts=1)
    def child(item: int) -> None:
        fail()

    @app.task
    def parent(ctx: Context) -> None:
        ctx.map("all", child, [1])

    handle = parent.spawn()
    sandbox.drain()
    assert [(each.name, each.parent_id) for each in notices] == [("child", handle.task_id), ("parent", None)]
    app.engine.requeue_task(notices[0].task_id)
    sandbox.drain()
    assert notices[2:] == notices[:1]


def test_deadline_and_failed_undo_step_are_told(app: Dura, sandbox: Sandbox, notices: list[Notice]) -> None:
    @app.task
    def stuck(ctx: Context) -> None:
        ctx.on_failure("refund", fail)
        ctx.sleep("nap", "1d")

    late = app.task(name="late", deadline="1h")(lambda: None)
    late.options(delay="1d").spawn()
    handle = stuck.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.advance(hours=1)
    assert [(each.name, each.error) for each in notices] == [
        ("stuck", "UndoFailed"),
        ("late", "DeadlineExceeded"),
    ]


@pytest.mark.parametrize("has_context", [False, True])
def test_task_that_crashes_its_workers_is_told_although_no_hook_runs(
    app: Dura, sandbox: Sandbox, notices: list[Notice], has_context: bool
) -> None:
    def undoing(ctx: Context) -> None:
        ctx.step("crash", str)

    app.task(name="poison")(undoing if has_context else lambda: None)
    app.register_rules()
    ref = app.engine.spawn_task(name="poison", params={}, max_reclaims=0)
    claim(app.engine, timeout_secs=1)
    sandbox.advance(hours=1)
    assert [(each.kind, each.task_id) for each in notices] == [("failure", ref.task_id)]
    assert notices[0].message


@pytest.mark.parametrize(
    ("reason", "message"), [("no room", "no room"), ({"code": 7}, '{"code": 7}'), ({"message": ""}, "")]
)
def test_failure_by_a_program_without_the_code_is_told(
    app: Dura, sandbox: Sandbox, notices: list[Notice], reason: Any, message: str
) -> None:
    app.task(fail)
    app.register_rules()
    app.engine.spawn_task(name="fail", params={}, max_attempts=1)
    app.engine.fail_run(run_id=claim(app.engine).run_id, reason=reason)
    sandbox.drain()
    assert [(each.error, each.message) for each in notices] == [(None, message)]


def test_failure_and_its_notice_are_one_transaction(
    app: Dura, sandbox: Sandbox, notices: list[Notice]
) -> None:
    app.task(fail)
    app.register_rules()
    ref = app.engine.spawn_task(name="fail", params={}, max_attempts=1)
    run_id = claim(app.engine).run_id
    with refusing(app.engine.database.address, "tasks", "NEW.task_name = 'tell'"), pytest.raises(StoreError):
        app.engine.fail_run(run_id=run_id, reason="no")
    assert app.info(ref.task_id).state == "running"


@pytest.mark.parametrize(
    "rule", ["[", '{"failure": {"name": 1, "parameter": "a", "queue": null, "priority": []}}']
)
def test_damaged_rule_does_not_keep_a_task_from_failing(app: Dura, rule: str) -> None:
    app.engine.database.write(partial(write, change=Change("job", "notices", rule)))
    ref = app.engine.spawn_task(name="job", params={}, max_attempts=1)
    app.engine.fail_run(run_id=claim(app.engine).run_id, reason="no")
    assert app.info(ref.task_id).state == "failed"
    app.engine.database.write(partial(write, change=Change("job", "notices", None)))


# --- questions ------------------------------------------------------------------------------------------------------------


@both_kinds
def test_question_is_told_once_however_often_it_is_replayed(
    app: Dura, sandbox: Sandbox, notices: list[Notice], kind: str
) -> None:
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.ask_all(Question("pay", "Pay?", details={"sum": 5}, to="ann"), Question("ship", "Ship?"))
        await ctx.sleep("nap", 1)

    handle = order.spawn()
    for step in ("pay", "ship"):
        sandbox.drain()
        app.answer(handle, True, question=step)
    sandbox.advance(1)
    facts = {"kind": "question", "task_id": handle.task_id, "name": "order", "queue": "default"}
    assert handle.status() == "completed"
    assert sorted(notices, key=lambda each: each.step) == [
        Notice(step="pay", message="Pay?", details={"sum": 5}, to="ann", **facts),
        Notice(step="ship", message="Ship?", **facts),
    ]


def test_question_is_told_again_only_if_it_has_changed(
    app: Dura, sandbox: Sandbox, notices: list[Notice]
) -> None:
    prices = [5]

    @app.task
    async def order(ctx: AsyncContext) -> None:
        async def tick() -> None:
            for number in range(2):
                await ctx.sleep(f"tick {number}", "1h")

        await asyncio.gather(ctx.ask("pay", "Pay?", details=prices[-1]), tick())

    order.spawn()
    sandbox.advance(hours=1)
    prices.append(6)
    sandbox.advance(hours=1)
    assert [each.details for each in notices] == [5, 6]


def test_notice_can_answer_the_question(app: Dura) -> None:
    @app.on_question
    @app.task
    async def approve(ctx: AsyncContext, notice: Notice) -> None:
        await ctx.step("answer", app.answer, notice.task_id, True, question=notice.step)

    @app.task
    def order(ctx: Context) -> bool:
        return ctx.ask("pay", "Pay?")

    assert order.spawn().result() is True


# --- the task of a notice ---------------------------------------------------------------------------------------------------


@both_kinds
def test_notice_and_its_descendants_cause_no_further_one(
    app: Dura, sandbox: Sandbox, done: list[object], kind: str
) -> None:
    def spawning(spawn: Any) -> Iterator[None]:
        spawn.meta.clear()
        yield

    app.hook(SimpleNamespace(spawning=spawning))

    @app.task
    def child(ctx: Context, depth: int) -> None:
        done.append(depth)
        if depth:
            child.spawn(depth - 1)
        raise GiveUp("the mail server is away")

    @app.on_failure
    @app.on_question
    @task_of(app, kind)
    async def tell(ctx: AsyncContext, notice: Notice) -> None:
        await ctx.step("note", done.append, notice.name)
        await ctx.transaction("book", lambda tx: tx.spawn(child, 0).task_id)
        await ctx.step("by name", lambda: app.engine.spawn_task(name="child", params={"depth": 0}).task_id)
        await ctx.ask("seen", "Seen?", timeout=1, default=True)
        await ctx.map("all", child, [1])

    app.task(attempts=1)(fail).spawn()
    sandbox.advance(hours=1)
    assert done == ["fail", 0, 0, 1, 0]


def test_notice_has_its_own_options_and_the_metadata_of_the_other_task(
    app: Dura, sandbox: Sandbox, done: list[Any]
) -> None:
    @app.task(queue="mail", attempts=2)
    def tell(notice: Notice) -> None:
        done.append(app.info(current_context().task_id))
        fail()

    app.on_failure(tell.options(priority=7))
    most = {f"k{each}": "v" for each in range(32)}
    handle = app.task(attempts=1)(fail).options(meta=most).spawn()
    sandbox.advance(hours=1)
    assert [(each.queue, each.priority, each.parent_id) for each in done] == [("mail", 7, None)] * 2
    assert done[0].meta == most | {"dura.notice_of": handle.task_id}


def test_rules_follow_the_deployed_code_and_leave_other_applications_alone(
    app: Dura, sandbox: Sandbox, notices: list[Notice]
) -> None:
    other = Dura("app.db", name="other")
    foreign, own = other.task(name="foreign", attempts=1)(fail), app.task(attempts=1)(fail)
    foreign.spawn()
    own.spawn()
    sandbox.drain()
    assert [each.name for each in notices] == ["fail"]
    Dura("app.db").task(attempts=1)(fail).spawn()
    sandbox.drain()
    assert len(notices) == 1


def test_what_cannot_take_a_notice_is_refused(app: Dura) -> None:
    def tell(notice: Notice) -> None:
        pass

    def text(notice: str) -> None:
        pass

    good = app.task(tell)
    wrong = [
        *(tell, Dura("other.db").task(tell), app.task(fail), app.task(text)),
        *(
            app.task(name="untyped")(lambda notice: None),
            app.task(name="burst", debounce=Debounce("all", 5))(tell),
        ),
        *(
            good.options(key="k"),
            good.options(delay=5),
            good.options(meta={"a": "b"}),
            good.options(deadline=5),
        ),
    ]
    for each in wrong:
        with pytest.raises(InvalidValue, match="on_failure"):
            app.on_failure(each)
    assert app.on_failure(good) is app.on_failure(good) is good
    with pytest.raises(InvalidValue, match="two tasks"):
        app.on_failure(app.task(name="second")(tell))


def test_task_that_fails_because_its_params_are_damaged_is_told(
    app: Dura, sandbox: Sandbox, notices: list[Any]
) -> None:
    handle = app.task(name="order")(lambda: None).spawn()
    app.register_rules()
    app.engine.database.write(lambda tx: tx.execute("UPDATE tasks SET params = '{'"))
    sandbox.drain()
    app.engine.database.write(lambda tx: tx.execute("UPDATE tasks SET params = '{}' WHERE params = '{'"))
    assert [(each.task_id, each.error) for each in notices] == [(handle.task_id, "DamagedValue")]
