"""Programs whose pool and application could end up with different engines."""

import gc
import json
import os
import subprocess
import sys
from contextlib import closing

import pytest

from dura import Dura

pytestmark = [pytest.mark.server, pytest.mark.slow]

PROGRAM = """
import json, os, signal, threading
from contextlib import suppress
from dura import ActionRefused, Context, Dura, TaskFailed

app = Dura(os.environ["STORE"], attempts=1)
engine = app.engine

def count(key):
    return engine.update_state(namespace="counts", key=key, fn=lambda old: old + 1, default=0)

@app.task
def with_engine_of_import(ctx: Context):
    def regret(_):
        count("import")
        raise LookupError
    with suppress(Exception):
        ctx.transaction("count", regret)
    return engine.get_state(namespace="counts", key="import", default=0)

@app.task
def step_in_block(ctx: Context):
    with app.transaction():
        ctx.step("count", count, "block")

@app.task
def child_in_block(ctx: Context):
    with app.transaction():
        return with_engine_of_import.spawn().result() == 0

@app.task
def account(ctx: Context):
    amounts = []
    while amount := ctx.receive(f"amount {len(amounts)}"):
        amounts.append(amount)
    return amounts

@app.task
def send_in_block(ctx: Context):
    receiver = account.spawn()
    with suppress(ActionRefused, LookupError), app.transaction():
        receiver.send(1)
        raise LookupError
    with app.transaction():
        receiver.send(100)
    ctx.sleep("replay", 0.05)
    receiver.send(0)
    return receiver.result()

@app.task
def register_in_block(ctx: Context):
    with app.transaction():
        ctx.on_failure("refund", int)

def report():
    try:
        for task in (with_engine_of_import, send_in_block, step_in_block, child_in_block, register_in_block):
            try:
                print(json.dumps(task.spawn().result(timeout=120)), flush=True)
            except TaskFailed as error:
                print(json.dumps(error.kind), flush=True)
    finally:
        os.kill(os.getpid(), signal.SIGTERM)

if __name__ == "__main__":
    threading.Thread(target=report).start()
    app.run(workers=2, processes=2)
"""


@pytest.mark.posix(reason="stops its workers with a signal")
def test_transactions_have_the_usual_rules_in_supervised_processes(path, tmp_path):
    (tmp_path / "shop.py").write_text(PROGRAM)
    env = os.environ | {"STORE": str(path)}
    done = subprocess.run(
        [sys.executable, "shop.py"], cwd=tmp_path, env=env, capture_output=True, text=True, timeout=400
    )
    results = [json.loads(line) for line in done.stdout.splitlines()]
    assert results == [0, [100], *["TransactionError"] * 3], done.stderr


def test_an_engine_outlives_its_application_in_the_middle_of_a_call(path):
    apps = [Dura(path)]

    def drop_app(tx):
        apps.clear()
        gc.collect()
        return tx.execute("SELECT count(*) FROM tasks").fetchone()[0]

    with closing(apps[0].engine) as engine:
        assert engine.database.write(drop_app) == 0
