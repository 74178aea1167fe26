"""The log shows where a first attempt has failed, and points out two common mistakes once."""

import sqlite3
from contextlib import closing
from itertools import count

import pytest

from dura import AsyncContext, Context, Debounce, Dura, RetryStrategy, Step
from support.scenarios.kinds import both_kinds, task_of

RETRIED, REUSED = (
    "although its task has `attempts=1`",
    "already has this task key, with different arguments",
)
SECRET = "hunter2"


def broken():
    raise ConnectionError(f"password={SECRET}")


def said(caplog, words):
    return [line for line in caplog.messages if words in line]


@both_kinds
@pytest.mark.parametrize("place", ["step", "undo", "task", "once"])
def test_the_first_failure_has_a_redacted_traceback(app, sandbox, caplog, kind, place):
    @task_of(app, kind, give_up_on=KeyError)
    async def order(ctx: AsyncContext):
        if place == "undo":
            ctx.on_failure("refund", broken)
            raise KeyError
        if place == "task":
            broken()
        await ctx.step(Step("ship", once=place == "once"), broken)

    order.spawn()
    sandbox.advance(seconds=10)
    assert len(said(caplog, "failed, attempt")) == (0 if place == "once" else 3)
    assert caplog.text.count(", in broken\n") == 1
    assert SECRET not in caplog.text


@both_kinds
@pytest.mark.parametrize(
    ("of_app", "of_task", "step", "warnings"),
    [
        ({}, 1, "ship", 1),
        ({}, 1, Step("ship", give_up_on=KeyError), 1),
        ({}, 2, "ship", 0),
        ({"attempts": 5}, 1, "ship", 0),
        ({}, 1, Step("ship", attempts=5), 0),
        ({}, 1, Step("ship", attempts=1), 0),
        ({}, 1, Step("ship", retry=RetryStrategy()), 0),
    ],
)
def test_a_retry_that_nobody_chose_is_pointed_out_once(
    sandbox, caplog, kind, of_app, of_task, step, warnings
):
    @task_of(Dura("app.db", **of_app), kind, attempts=of_task)
    async def order(ctx: AsyncContext):
        ctx.on_failure("refund", broken)
        await ctx.step(step, broken)

    order.spawn()
    order.spawn()
    sandbox.advance(seconds=2)
    assert len(said(caplog, RETRIED)) == warnings


@pytest.fixture
def mail(app):
    @app.task(name="mail")
    def mail(to: str, copies: int = 1) -> None:
        pass

    return mail.options(key="for-ada")


@pytest.mark.parametrize("names", [["Ada", "Ada"], ["Ada", "Grace", "Linus"]])
@pytest.mark.parametrize(
    "way", ["spawn", "by name", "many", "transaction", "joined", "parents", "loop", "async loop", "step"]
)
def test_a_key_with_other_arguments_is_pointed_out_once(app, sandbox, caplog, mail, way, names):
    def spawn_all(names):
        for name in names:
            mail.spawn(name)

    @app.task
    def parent(ctx: Context, names: list[str]) -> None:
        ctx.step("all", spawn_all, names) if way == "step" else spawn_all(names)

    @app.task
    async def async_parent() -> None:
        for name in names:
            await mail.aspawn(name)

    by_name = [{"name": "mail", "params": {"to": name}, "idempotency_key": "for-ada"} for name in names]
    if way == "spawn":
        spawn_all(names)
    elif way == "by name":
        for each in by_name:
            app.engine.spawn_task(**each)
    elif way == "many":
        app.engine.spawn_many(by_name)
    elif way == "transaction":
        with app.transaction() as tx:
            for name in names:
                tx.spawn(mail, name)
    elif way == "joined":
        with app.transaction():
            app.engine.spawn_many(by_name)
    else:
        for some in [[name] for name in names] if way == "parents" else [names]:
            async_parent.spawn() if way == "async loop" else parent.spawn(some)
        sandbox.drain()
    lines = said(caplog, REUSED)
    assert len(lines) == ("Grace" in names)
    assert all(mail.spawn("Ada").task_id in line for line in lines)
    assert not any(value in caplog.text for value in [*names, "for-ada"])


@pytest.mark.sqlite
@pytest.mark.parametrize(("stored", "warnings"), [(b'{"to":"Ada"}', 1), (b"\xff", 0), (b"{", 0)])
def test_a_borrowed_connection_warns_too_and_damage_fails_no_spawn(tmp_path, caplog, stored, warnings):
    app = Dura(tmp_path / "app.db")

    @app.task
    def mail(to: str) -> None:
        pass

    with closing(app.engine), closing(sqlite3.connect(app.path)) as connection:
        first = mail.options(key="k").spawn("Ada")
        connection.execute("UPDATE tasks SET params = CAST(? AS TEXT)", (stored,))
        assert app.using(connection).spawn(mail.options(key="k"), "Grace").task_id == first.task_id
    assert len(said(caplog, REUSED)) == warnings


def test_the_order_of_arguments_is_no_difference(app, caplog, mail):
    mail.spawn("Ada", 2)
    again = app.engine.spawn_task(name="mail", params={"copies": 2, "to": "Ada"}, idempotency_key="for-ada")
    assert (again.created, said(caplog, REUSED)) == (False, [])


def test_a_replay_may_pass_other_arguments_with_its_key(app, sandbox, caplog, mail):
    numbers = count()

    @app.task
    def parent(ctx: Context) -> None:
        mail.spawn("Ada", number := next(numbers))
        app.engine.spawn_task(name="mail", params={"to": "Ada", "copies": number}, idempotency_key="named")
        ctx.sleep("rest", 600)

    parent.spawn()
    sandbox.advance(hours=1)
    assert next(numbers) > 1
    assert not said(caplog, REUSED)


def test_arguments_that_debouncing_or_a_restart_has_replaced_are_no_difference(app, sandbox, caplog):
    @app.task(debounce=Debounce("index", 5))
    def index(version: int) -> None:
        pass

    @app.task
    def pages(ctx: Context, page: int) -> None:
        if page == 1:
            ctx.restart(2)

    first = pages.options(key="pages").spawn(1)
    first.result()
    assert pages.options(key="pages").spawn(1).task_id == first.task_id
    assert index.spawn(1).task_id == index.spawn(2).task_id
    assert not said(caplog, REUSED)
