"""The application that loses power.

It notes its effects, and what dura has acknowledged, in the file `ledger`, which stands for the outside world
and loses nothing.
"""

import json
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from dura import AsyncContext, Context, Dura, Step, Transaction, cli

STORE = "shop.db"
PATIENCE = 300
app = Dura(STORE, name="shop", adopt=True)


def note(*fact) -> None:
    with open("ledger", "a") as file:
        file.write(json.dumps(fact) + "\n")


def stored(table, condition):
    note("stored", f"SELECT count(*) FROM {table} WHERE {condition}")


def effect(ctx, key, step) -> None:
    note("effect", key, step.name)
    if step.once:
        begun = "SELECT task_id, step_name FROM dura_calls UNION ALL SELECT task_id, checkpoint_name FROM checkpoints"
        stored(f"({begun})", f"task_id = '{ctx.task_id}' AND step_name = '{step.name}'")


def finished(ctx, key, step):
    note("finished", key, step.name)
    stored("checkpoints", f"task_id = '{ctx.task_id}' AND checkpoint_name = '{step.name}'")


def book(tx: Transaction, key: str) -> None:
    tx.execute("INSERT INTO books VALUES (?)", [key])


@app.task
async def parcel(ctx: AsyncContext, key: str) -> None:
    for step in Step("pack"), Step("ship", once=True):
        await ctx.step(step, effect, ctx, key, step)
        finished(ctx, key, step)


@app.task
def order(ctx: Context, key: str) -> None:
    stored("tasks", f"task_id = '{ctx.task_id}'")
    for step in Step("reserve"), Step("charge", once=True):
        ctx.step(step, effect, ctx, key, step)
        finished(ctx, key, step)
    ctx.transaction("book", book, key)
    stored("books", f"key = '{key}'")
    ctx.wait_for_event(f"paid:{key}")
    ctx.receive("address")
    parcel.spawn(key).result()


def open_shop():
    with app.transaction() as tx:
        tx.execute("CREATE TABLE IF NOT EXISTS orders (key TEXT)")
        tx.execute("CREATE TABLE IF NOT EXISTS books (key TEXT)")
    note("opened")


def buy(key):
    """Place an order in the way that its key names, and give it what it waits for."""
    task = order.options(key=key)
    if key.startswith("transaction"):
        with app.transaction() as tx:
            tx.execute("INSERT INTO orders VALUES (?)", [key])
            handle = tx.spawn(task, key)
    elif key.startswith("using"):
        with closing(sqlite3.connect(STORE, timeout=PATIENCE)) as own, own:
            own.execute("PRAGMA wal_autocheckpoint=0")
            own.execute("INSERT INTO orders VALUES (?)", [key])
            handle = app.using(own).spawn(task, key)
    else:
        handle = task.spawn(key)
    stored("tasks", f"task_id = '{handle.task_id}'")
    app.emit(f"paid:{key}")
    stored("events", f"event_name = 'paid:{key}'")
    handle.send("home", key="address")
    stored("dura_messages", f"task_id = '{handle.task_id}'")
    count = app.engine.update_state(namespace="shop", key="count", fn=lambda n: n + 1, default=0)
    stored("state", f"key = 'count' AND CAST(value AS INTEGER) >= {count}")
    return handle


def trade(name):
    keys = [f"{way}-{name}-0" for way in ("plain", "transaction", "using")]
    with app.workers(), ThreadPoolExecutor(3) as threads:
        for handle in threads.map(buy, keys):
            handle.result(timeout=PATIENCE)
            stored("tasks", f"task_id = '{handle.task_id}' AND state = 'completed'")


def run_dura(*words):
    assert cli.main(words) == 0, f"dura {words[0]} fails"


def column(sql, path=STORE):
    with closing(sqlite3.connect(path, timeout=PATIENCE)) as connection:
        return [row[0] for row in connection.execute(sql)]
