"""What tasks leave on the connections of SQLAlchemy and Django: open transactions, and logged queries."""

import json
import subprocess
import sys
from contextlib import nullcontext

import pytest

from dura import AsyncContext, Context, Dura
from dura.testing import Sandbox
from support.groups import require_group

WARNING = "step 'save' finished inside an uncommitted transaction"

DJANGO_PROGRAM = """
import asyncio, json, django, dura
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from django.db.transaction import atomic
from dura.testing import Sandbox

settings.configure(DEBUG=True, DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}})
django.setup()
app = dura.Dura("tasks.db", attempts=1)

def query():
    connection.cursor().execute("SELECT 1")
    return len(connection.queries)

def around(ctx: dura.Context):
    with atomic():
        ctx.step("save", query)

def inside(ctx: dura.Context):
    ctx.step("save", atomic(query))

async def on_asgiref():
    return await sync_to_async(query)()

async def on_thread():
    return await asyncio.to_thread(query)

counting = [app.task(each) for each in (query, on_asgiref, on_thread)]
in_worker = [app.task(each) for each in (around, inside)]
in_test = [app.task(each, name=f"tested_{each.__name__}") for each in (around, inside)]
with app.workers(1):
    print(json.dumps({task.name: max(task.spawn().result(120) for _ in range(4)) for task in counting}))
    for task in in_worker * 2:
        task.spawn().result(120)
with atomic(), Sandbox():
    for task in in_test:
        task.spawn().result()
"""


@pytest.fixture(scope="module")
def django_output(tmp_path_factory):
    require_group("test", "django")
    command, folder = [sys.executable, "-c", DJANGO_PROGRAM], tmp_path_factory.mktemp("site")
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    return done


def test_atomic_around_a_step_is_named_once_but_not_that_of_a_test(django_output):
    warned = [line for line in django_output.stderr.splitlines() if WARNING in line]
    assert [line.partition(": step")[0].split()[-1] for line in warned] == ["around", "tested_around"]


def test_a_task_finds_no_queries_of_earlier_tasks_in_the_log(django_output):
    assert json.loads(django_output.stdout) == {"query": 1, "on_asgiref": 1, "on_thread": 1}


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("is_around", "warnings"), [(True, 1), (False, 0)])
def test_a_session_is_named_only_if_its_transaction_surrounds_the_step(
    tmp_path, caplog, is_async, is_around, warnings
):
    require_group("test", "sqlalchemy")
    from sqlalchemy import NullPool, create_engine, orm, text

    app, database = Dura(tmp_path / "tasks.db"), create_engine("sqlite://", poolclass=NullPool)

    def save(session):
        with nullcontext() if is_around else session.begin():
            session.execute(text("CREATE TABLE entries (id)"))

    def ordinary(ctx: Context):
        with orm.Session(database) as session, session.begin() if is_around else nullcontext():
            ctx.step("save", lambda: save(session))

    async def asave(session):
        save(session)

    async def awaiting(ctx: AsyncContext):
        with orm.Session(database) as session, session.begin() if is_around else nullcontext():
            await ctx.step("save", asave, session)

    task = app.task(awaiting if is_async else ordinary)
    with Sandbox():
        task.spawn().result()
        task.spawn().result()
    assert caplog.text.count(WARNING) == warnings
