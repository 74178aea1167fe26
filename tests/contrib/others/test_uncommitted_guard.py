"""What tasks leave on the connections of SQLAlchemy and Django: open transactions, and logged queries."""

import asyncio
import json
import subprocess
import sys
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from dura import AsyncContext, Context, Dura, TaskFailed
from dura.testing import Sandbox
from support.runner.needs import require_group
from support.scenarios.kinds import both_kinds, task_of

DJANGO_PROGRAM = """
import asyncio, json, django, dura
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from django.db.transaction import atomic
from dura.testing import Sandbox, UnsafeDeploy, check_deploy

settings.configure(DEBUG=True, DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}})
django.setup()
app = dura.Dura("tasks.db", attempts=1)

def query():
    connection.cursor().execute("SELECT 1")
    return len(connection.queries)

saved = []

def around(ctx: dura.Context):
    with atomic():
        ctx.step("save", saved.append, "around")

def inside(ctx: dura.Context):
    ctx.sleep("first", 0)
    ctx.step("save", atomic(saved.append), "inside")

def receiver(ctx: dura.Context):
    ctx.step("save", saved.append, ctx.receive("word"))

def sender(ctx: dura.Context, task_id: str):
    with atomic():
        app.tasks["receiver"].handle(task_id).send("sent")

async def on_asgiref():
    return await sync_to_async(query)()

async def on_thread():
    return await asyncio.to_thread(query)

counting = [app.task(each) for each in (query, on_asgiref, on_thread)]
around, inside, receiver, sender = (app.task(each) for each in (around, inside, receiver, sender))
found = {}
with app.workers(1):
    found["queries"] = {task.name: max(task.spawn().result(120) for _ in range(4)) for task in counting}
    refused = around.spawn()
    inside.spawn().result(120)
    sender.spawn((receiving := receiver.spawn()).task_id)
    receiving.result(120)
    found["worker"] = [refused.status(), saved.copy()]
saved.clear()
with atomic(), Sandbox() as sandbox:
    inside.spawn()
    check_deploy(app)
    refused = around.spawn()
    sandbox.drain()
    found["test"] = [refused.status(), saved.copy()]
    try:
        check_deploy(app)
    except UnsafeDeploy as error:
        found["check"] = str(error)
    corrected = dura.Dura("tasks.db")
    corrected.task(inside.definition.fn, name="around")
    app.tasks.clear()
    sandbox.add(corrected)
    sandbox.advance(hours=1)
    found["corrected"] = refused.status()
print(json.dumps(found))
"""


@pytest.fixture(scope="module")
def django_output(tmp_path_factory):
    require_group("test", "django")
    command, folder = [sys.executable, "-c", DJANGO_PROGRAM], tmp_path_factory.mktemp("site")
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_a_step_inside_atomic_waits_for_corrected_code_unless_that_is_a_test_s_own(django_output):
    (in_worker, saved), (in_test, saved_in_test) = django_output["worker"], django_output["test"]
    assert {in_worker, in_test} <= {"pending", "sleeping", "running"}
    assert (saved, saved_in_test) == (["inside", "sent"], ["inside"])
    assert "Move the transaction into the step" in django_output["check"]
    assert django_output["corrected"] == "completed"


def test_a_task_finds_no_queries_of_earlier_tasks_in_the_log(django_output):
    assert django_output["queries"] == {"query": 1, "on_asgiref": 1, "on_thread": 1}


@pytest.fixture
def shop(tmp_path):
    """An application, and a database of SQLAlchemy with one row."""
    require_group("test", "sqlalchemy")
    import sqlalchemy as sa
    from sqlalchemy import orm

    class Base(orm.DeclarativeBase):
        pass

    class Row(Base):
        __tablename__ = "entries"
        id = orm.mapped_column(sa.Integer, primary_key=True)
        word = orm.mapped_column(sa.String)

    database = sa.create_engine(f"sqlite:///{tmp_path}/site.db", poolclass=sa.NullPool)
    Base.metadata.create_all(database)
    with database.begin() as connection:
        connection.execute(sa.insert(Row).values(id=1, word="old"))
    with Sandbox():
        yield SimpleNamespace(
            app=Dura(tmp_path / "tasks.db"),
            database=database,
            Row=Row,
            Session=orm.sessionmaker(database),
            sa=sa,
        )


def in_savepoint(shop, session, end):
    savepoint = session.begin_nested()
    session.add(shop.Row())
    session.flush()
    getattr(savepoint, end)()


CHANGES = {
    "add": lambda shop, session: session.add(shop.Row()),
    "flush": lambda shop, session: (session.add(shop.Row()), session.flush()),
    "set": lambda shop, session: setattr(session.get(shop.Row, 1), "word", "new"),
    "delete": lambda shop, session: session.delete(session.get(shop.Row, 1)),
    "insert": lambda shop, session: session.execute(shop.sa.insert(shop.Row).returning(shop.Row.id)).all(),
    "text": lambda shop, session: session.execute(shop.sa.text("update entries SET word = 'new'")),
    "savepoint": lambda shop, session: in_savepoint(shop, session, "commit"),
}
NO_CHANGES = {
    "read": lambda shop, session: session.get(shop.Row, 1),
    "same value": lambda shop, session: setattr(session.get(shop.Row, 1), "word", "old"),
    "no row": lambda shop, session: session.execute(shop.sa.text("DELETE FROM entries WHERE id = 9")),
    "rollback": lambda shop, session: (session.add(shop.Row()), session.flush(), session.rollback()),
    "savepoint": lambda shop, session: in_savepoint(shop, session, "rollback"),
}


def run_step(shop, kind, work, opened=None):
    """Run a task whose step calls `work(session)`, and return the task's error, if any, and the number of calls."""
    calls = []

    def save(session):
        calls.append(work(session))

    @task_of(shop.app, kind)
    async def invoice(ctx: AsyncContext) -> None:
        with (opened or shop.Session)() as session:
            await ctx.step("save", save, session)

    try:
        invoice.spawn().result()
    except TaskFailed as failure:
        return "without committing" in str(failure) or failure, len(calls)
    return None, len(calls)


@both_kinds
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("commits", [False, True])
def test_a_step_fails_at_once_unless_it_commits_its_changes(shop, kind, change, commits):
    def work(session):
        CHANGES[change](shop, session)
        if commits:
            session.commit()
            session.get(shop.Row, 1)

    assert run_step(shop, kind, work) == (None if commits else True, 1)


@pytest.mark.parametrize("work", NO_CHANGES)
def test_a_step_that_changes_nothing_may_leave_a_transaction_open(shop, work):
    assert run_step(shop, "ordinary", lambda session: NO_CHANGES[work](shop, session)) == (None, 1)


@pytest.mark.parametrize(
    ("sql", "writes"),
    [
        ("-- it's booked\nINSERT INTO entries VALUES (2, 'a')", True),
        ("/* one */ /* two\n */ UPDATE entries SET word = 'new'", True),
        ("WITH free(id) AS (SELECT 2) INSERT INTO entries SELECT id, '--' FROM free", True),
        ("with old AS (SELECT '/*') -- all\nupdate \"entries\" SET word = '*/'", True),
        ("WITH old AS (SELECT 1) DELETE FROM entries", True),
        ("-- DELETE FROM entries\nSELECT 1", False),
        (
            "WITH a AS (SELECT (replace (word, 'a', 'b')) AS word FROM entries) SELECT count(*) merge FROM a",
            False,
        ),
        ("WITH a AS (SELECT '(DELETE FROM entries)') /* (INSERT INTO */ SELECT * FROM a", False),
    ],
)
def test_a_write_counts_after_a_comment_or_with(shop, sql, writes):
    database = shop.sa.create_engine(
        shop.database.url, poolclass=shop.sa.NullPool, connect_args={"autocommit": False}
    )
    error, _ = run_step(shop, "ordinary", lambda each: each.exec_driver_sql(sql).close(), database.begin)
    assert error is (True if writes else None)


def test_a_write_that_the_driver_has_committed_does_not_count(shop):
    sql = shop.sa.text("WITH free(id) AS (SELECT 2) INSERT INTO entries SELECT id, 'a' FROM free")
    assert run_step(shop, "ordinary", lambda session: session.execute(sql)) == (None, 1)
    with shop.Session() as session:
        assert session.get(shop.Row, 2).word == "a"


@pytest.mark.parametrize(("level", "error"), [("SERIALIZABLE", True), ("AUTOCOMMIT", None)])
def test_a_connection_counts_like_a_session(shop, level, error):
    opened = shop.database.execution_options(isolation_level=level).begin
    assert run_step(shop, "ordinary", lambda each: CHANGES["text"](shop, each), opened) == (error, 1)


@pytest.mark.parametrize("end", ["commit", "flush"])
def test_the_transaction_of_a_test_is_ignored(shop, end):
    with shop.database.connect() as connection, connection.begin(), shop.Session(bind=connection) as own:
        work = lambda session: (session.add(shop.Row()), getattr(session, end)())  # noqa: E731
        assert run_step(shop, "ordinary", work, lambda: nullcontext(own)) == (None, 1)


@both_kinds
@pytest.mark.parametrize("change", ["add", "flush"])
@pytest.mark.parametrize("commits", [False, True])
def test_a_hook_may_commit_for_a_step_but_not_discard_its_changes(shop, kind, change, commits):
    session = shop.Session()

    class Hook:
        def stepping(self, ctx, step):
            return session.begin() if commits else session

    shop.app.hook(Hook())
    assert run_step(shop, kind, lambda _: CHANGES[change](shop, session)) == (None if commits else True, 1)


@pytest.mark.parametrize("is_by_step", [False, True])
def test_a_step_is_blamed_only_for_its_own_change_to_a_row_of_the_function(shop, is_by_step):
    @shop.app.task
    def rename(ctx: Context) -> None:
        with shop.Session.begin() as session:
            row = session.get(shop.Row, 1)
            if not is_by_step:
                row.word = "new"
            ctx.step("save", lambda: setattr(row, "word", "new") if is_by_step else None)

    with pytest.raises(TaskFailed, match="without committing") if is_by_step else nullcontext():
        rename.spawn().result()


@pytest.mark.parametrize("commits", [False, True])
def test_async_steps_that_overlap_are_judged_by_their_own_sessions(shop, commits):
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    url = shop.database.url.set(drivername="sqlite+aiosqlite")
    database = create_async_engine(url, poolclass=shop.sa.NullPool)

    @shop.app.task
    async def invoice(ctx: AsyncContext) -> None:
        flushed, mailed = asyncio.Event(), asyncio.Event()

        async def save(session):
            session.add(shop.Row())
            await session.flush()
            flushed.set()
            await mailed.wait()
            if commits:
                await session.commit()

        async def mail():
            await flushed.wait()
            mailed.set()

        async with AsyncSession(database) as session:
            await asyncio.gather(ctx.step("save", save, session), ctx.step("mail", mail))

    with nullcontext() if commits else pytest.raises(TaskFailed, match="'save' has returned without"):
        invoice.spawn().result()
