"""A program that uses Django without dura's backend, while its server cuts connections. Arguments: server, store, CONN_MAX_AGE."""

import asyncio
import os
import sys
import threading
from collections.abc import Callable
from typing import Any

import django
import psycopg
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection, connections, transaction

from dura import AsyncContext, Context, Dura, DurableEngine, Step, TaskFailed
from dura.workers import django_connections
from dura.workers.run_handler import process_task
from support.processes.waiting import wait_until

url, store, age = sys.argv[1:]
KEEPS, NAME = age == "None", f"django{os.getpid()}"
DATABASE = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": "postgres",
    "CONN_MAX_AGE": None if KEEPS else 0,
}
settings.configure(DATABASES={"default": DATABASE | {"OPTIONS": {"conninfo": url, "application_name": NAME}}})
django.setup()
app, admin = Dura(store), psycopg.connect(url, autocommit=True)
reading, may_go_on = threading.Event(), threading.Event()


def session() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return int(cursor.fetchone()[0])


def sessions(what: str = "pid") -> int:
    return len(
        admin.execute(f"SELECT {what} FROM pg_stat_activity WHERE application_name = %s", [NAME]).fetchall()
    )


def cut() -> None:
    sessions("pg_terminate_backend(pid)")
    wait_until(lambda: sessions() == 0)


@app.task(attempts=1)
def plain() -> int:
    return session()


@app.task(attempts=1)
async def with_asgiref() -> int:
    return await sync_to_async(session)()


@app.task(attempts=1)
async def with_to_thread() -> int:
    return await asyncio.to_thread(session)


@app.task
async def with_steps(ctx: AsyncContext) -> int:
    return [await ctx.step(Step(f"q{n}", attempts=1), session) for n in range(5)][-1]


@app.task
def with_timeout(ctx: Context) -> int:
    return ctx.step(Step("q", attempts=1, timeout=60), session)


@app.task(attempts=1)
async def reader() -> bool:
    first = await sync_to_async(session)()
    reading.set()
    await asyncio.to_thread(may_go_on.wait, 60)
    return first == await sync_to_async(session)()


def completes(task: Any) -> bool:
    try:
        return bool(task.spawn().result(60))
    except TaskFailed:
        return False


def by_hand(handler: Callable[..., object]) -> None:
    engine = DurableEngine(store)
    engine.spawn_task(name="job", params=None)
    task = engine.claim_task(worker_id="w")
    assert task is not None
    process_task(engine, handlers={"job": handler}, task=task)
    engine.close()


with app.workers(1):
    # A connection that is kept without health checks fails one task, as it fails one request of Django.
    for task in (plain, with_asgiref):
        assert (task.spawn().result(60) == task.spawn().result(60)) is KEEPS, task
        wait_until(lambda: KEEPS or sessions() == 0)
        cut()
        assert [completes(task) for _ in range(3)] == [not KEEPS, True, True], task
    settings.DATABASES["default"]["CONN_HEALTH_CHECKS"] = True
    for task in (plain, with_asgiref, with_to_thread, with_steps, with_timeout):
        cut()
        completes(task)  # Its connection may be older than the setting.
        cut()
        assert completes(task), task
        if task in (with_to_thread, with_steps):
            wait_until(lambda: sessions() == 0)

    # Runs that come and go do not take the shared connection from one that uses it.
    handle = reader.spawn()
    assert reading.wait(60)
    assert completes(with_asgiref)
    assert completes(with_asgiref)
    may_go_on.set()
    assert handle.result(60)
django_connections.close_for_async(60)
wait_until(lambda: sessions() == 0)


class Recording:
    def ended(self, ctx: Any, info: Any, error: Any) -> None:
        session()
        kept.append(connections["default"])  # So the garbage collector cannot close it.


# The hook of a task that no worker has started runs on a thread of its own.
kept: list[Any] = []
app.hook(Recording())
app.engine.pause_queue("paused")
app.task(name="late", deadline=0.01, queue="paused")(lambda: None).spawn()
with app.workers(1):
    wait_until(lambda: kept and sessions() == 0)

with transaction.atomic():
    before = session()
    by_hand(lambda *_: session())
    django_connections.close()
    assert session() == before

if (child := os.fork()) == 0:
    django_connections.close()
    os._exit(session() == before)
assert os.waitpid(child, 0)[1] == 0
assert session() == before
connection.close()
admin.close()
