"""The recipes for Flask and for SQLAlchemy work with the real libraries."""

from __future__ import annotations

from contextlib import closing, suppress

import pytest
import sqlalchemy as sa
from flask import Flask, current_app
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from docs.pages import DOCS, blocks
from dura import AsyncContext, Context, Dura, GiveUp, Step, TaskFailed
from support.stores import rows


def recipe(name, **names):
    """Run the block that defines a name, and return its value."""
    [text] = [each.text for each in blocks(DOCS / "howto" / "web-application.md") if name in each.text]
    exec(text, names)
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
def test_flask_test_runs_tasks_in_its_own_application(function, dura_sandbox, tmp_path):
    task = Dura(tmp_path / "shop.db").task(function)
    for _ in range(2):
        recipe("test_order_gets_a_receipt")(create_app(task), dura_sandbox)


def test_flask_test_of_an_async_task_passes_with_the_hook(dura_sandbox, tmp_path):
    app = Dura(tmp_path / "shop.db")
    task = app.task(in_an_async_task)
    for web in (create_app(task), create_app(task)):
        recipe("FlaskContext", app=app, flask_app=web)
        recipe("test_order_gets_a_receipt")(web, dura_sandbox)


def test_hook_gives_workers_the_context_of_flask(tmp_path):
    app = Dura(tmp_path / "shop.db")
    tasks = [app.task(function) for function in (*ORDINARY, in_an_async_task)]
    web = create_app(tasks[0])
    recipe("FlaskContext", app=app, flask_app=web)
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
def test_hook_keeps_the_rows_of_failed_work_out_of_later_commits(tmp_path, hooked, saved):
    database = sa.create_engine(f"sqlite:///{tmp_path / 'orders.db'}", poolclass=sa.NullPool)
    Base.metadata.create_all(database)
    session, app = orm.scoped_session(orm.sessionmaker(database)), Dura(tmp_path / "shop.db")
    if hooked:
        recipe("RemoveSession", app=app, Session=session)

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


async def test_task_and_route_share_an_async_engine(tmp_path):
    class Order(orm.declarative_base()):
        __tablename__ = "orders"
        id = sa.Column(sa.Integer, primary_key=True)
        shipped = sa.Column(sa.Boolean, default=False)

    app = Dura(tmp_path / "shop.db")
    database = create_async_engine(f"sqlite+aiosqlite:///{app.path}", connect_args={"timeout": 60})
    place_order = recipe("place_order", app=app, Order=Order, Session=async_sessionmaker(database))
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
