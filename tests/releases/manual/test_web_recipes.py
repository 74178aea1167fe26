"""The recipes for web applications work with the real libraries, and after a replay."""

import runpy
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from fastapi.testclient import TestClient
from flask import Flask, current_app
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from dura import ActionRefused, AsyncContext, Context, Dura, GiveUp, Step, TaskFailed
from releases.manual.manuals import manuals
from support.stores.stores import rows

GUIDES = ("docs/howto/web-application.md", "docs/howto/layout.md", "docs/howto/conversations.md")
manual = manuals("docs/howto/web-application.md", "docs/howto/layout.md")


def block_with(manual, name):
    [text] = [
        block.text for guide in GUIDES for block in manual.blocks(guide, "python") if name in block.text
    ]
    return text


def recipe(manual, name, **names):
    """Run the block that defines a name, and return its value."""
    exec(block_with(manual, name), names)
    return names[name]


def send_receipt(number: str) -> None:
    current_app.config["RECEIPTS"].append(number)


def in_a_step(ctx: Context, number: str) -> None:
    ctx.step("send", send_receipt, number)


def in_a_timed_step(ctx: Context, number: str) -> None:
    ctx.step(Step("send", timeout="10m"), send_receipt, number)


async def in_an_async_task(ctx: AsyncContext, number: str) -> None:
    await ctx.step("send", send_receipt, number)


ORDINARY = [send_receipt, in_a_step, in_a_timed_step]


def create_app(task):
    web = Flask("shop")
    web.config["RECEIPTS"] = []
    web.add_url_rule("/orders/<number>", "order", lambda number: task.spawn(number).task_id, methods=["POST"])
    web.add_url_rule("/receipts", "receipts", lambda: web.config["RECEIPTS"])
    return web


@pytest.mark.parametrize("function", ORDINARY)
def test_flask_test_runs_tasks_in_its_own_application(manual, function, dura_sandbox, tmp_path):
    task = Dura(tmp_path / "shop.db").task(function)
    for _ in range(2):
        recipe(manual, "test_order_gets_a_receipt")(create_app(task), dura_sandbox)


def test_flask_test_of_an_async_task_passes_with_the_hook(manual, dura_sandbox, tmp_path):
    app = Dura(tmp_path / "shop.db")
    task = app.task(in_an_async_task)
    for web in (create_app(task), create_app(task)):
        recipe(manual, "FlaskContext", app=app, flask_app=web)
        recipe(manual, "test_order_gets_a_receipt")(web, dura_sandbox)


def test_hook_gives_workers_the_context_of_flask(manual, tmp_path):
    app = Dura(tmp_path / "shop.db")
    tasks = [app.task(function) for function in (*ORDINARY, in_an_async_task)]
    web = create_app(tasks[0])
    recipe(manual, "FlaskContext", app=app, flask_app=web)
    with closing(app.engine), app.workers():
        for task in tasks:
            task.spawn("o1").result(timeout=120)
    assert web.config["RECEIPTS"] == ["o1"] * len(tasks)


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    number = sa.Column(sa.String, primary_key=True)


@pytest.mark.parametrize(("hooked", "saved"), [(True, {"good"}), (False, {"good", "bad task", "bad step"})])
def test_hook_keeps_the_rows_of_failed_work_out_of_later_commits(manual, tmp_path, hooked, saved):
    database = sa.create_engine(f"sqlite:///{tmp_path / 'orders.db'}", poolclass=sa.NullPool)
    Base.metadata.create_all(database)
    session, app = orm.scoped_session(orm.sessionmaker(database)), Dura(tmp_path / "shop.db")
    if hooked:
        recipe(manual, "RemoveSession", app=app, Session=session)

    def save(number: str) -> None:
        session.add(Order(number=number))
        if number != "good":
            raise GiveUp(number)
        session.commit()

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("commit", session.commit)
        with suppress(Exception):
            ctx.step("first", save, "bad step")
        ctx.step("second", save, "good")

    plain = app.task(save)
    with closing(app.engine), app.workers(1):
        with pytest.raises(TaskFailed):
            plain.spawn("bad task").result(timeout=120)
        order.spawn().result(timeout=120)
    with database.connect() as connection:
        assert set(connection.scalars(sa.select(Order.number))) == saved


async def test_task_and_route_share_an_async_engine(manual, tmp_path):
    class Order(orm.declarative_base()):
        __tablename__ = "orders"
        id = sa.Column(sa.Integer, primary_key=True)
        shipped = sa.Column(sa.Boolean, default=False)

    app = Dura(tmp_path / "shop.db")
    database = create_async_engine(f"sqlite+aiosqlite:///{app.path}", connect_args={"timeout": 60})
    place_order = recipe(manual, "place_order", app=app, Order=Order, Session=async_sessionmaker(database))
    with closing(app.engine):
        async with database.begin() as connection:
            await connection.run_sync(Order.metadata.create_all)
        await place_order(7)
        with pytest.raises(sa.exc.IntegrityError):
            await place_order(7)
        [(task_id,)] = rows(app.path, "SELECT task_id FROM tasks")
        async with app.aworkers():
            await app.tasks["ship"].handle(task_id).aresult(60)
        await database.dispose()
    assert rows(app.path, "SELECT id, shipped FROM orders") == [(7, True)]


@pytest.fixture
def program(manual, dura_sandbox, tmp_path, monkeypatch):
    """Load the program that defines a name, without the `with` block at its end."""
    monkeypatch.chdir(tmp_path)

    def load(name):
        (tmp_path / "program.py").write_text(block_with(manual, name).split("\nwith ")[0])
        return SimpleNamespace(**runpy.run_path(str(tmp_path / "program.py")))

    return load


def test_first_route_spawns_its_task(program, dura_sandbox):
    shop = program("sign_up")
    task_id = TestClient(shop.web).post("/signup?name=ada").json()["id"]
    dura_sandbox.drain()
    assert shop.app.info(task_id).state == "completed"


def test_replays_publish_no_earlier_status(program, dura_sandbox):
    shop = program("status_of")
    placed, cancelled = shop.order.spawn("o1"), shop.order.spawn("o2")
    dura_sandbox.drain()
    seen = [shop.status_of(placed)]
    cancelled.cancel()
    for event in ("paid:o1", "delivered:o1"):
        shop.app.emit(event)
        dura_sandbox.drain()
        seen.append(shop.status_of(placed))
    assert seen == ["waiting for payment", "on its way", "delivered"]
    assert [item.value for item in placed.stream(stream="status")] == seen
    assert shop.status_of(cancelled) == "cancelled"


def test_request_counts_once_if_the_task_fails_after_its_reply(program, dura_sandbox, monkeypatch):
    shop, restart, errors = program("add_to_cart"), Context.restart, [OSError()]

    def fail_once(ctx, total):
        if errors:
            raise errors.pop()
        restart(ctx, total)

    monkeypatch.setattr(Context, "restart", fail_once)
    cart = shop.cart.spawn()
    dura_sandbox.drain()
    for amount, request_id, total in [(5, "r1", 5), (3, "r2", 8), (5, "r1", 5), (1, "r3", 9)]:
        cart.send({"id": request_id, "amount": amount}, key=request_id)
        dura_sandbox.advance("1h")
        assert shop.add_to_cart(cart, amount, request_id) == total
    assert not errors


def test_caller_hears_that_the_task_has_ended_without_a_reply(program):
    shop = program("add_to_cart")
    cart = shop.cart.spawn()
    cart.send({"id": "r1", "amount": 5}, key="r1")
    cart.cancel()
    with pytest.raises(ActionRefused):
        shop.add_to_cart(cart, 5, "r1")
