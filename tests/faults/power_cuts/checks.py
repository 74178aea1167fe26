"""What must hold after a power cut, for the image in the current folder. As a program, this runs `boot`."""

import json
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path

from faults.power_cuts.shop import PATIENCE, STORE, app, column, open_shop, order, run_dura


def ledger():
    return [tuple(json.loads(line)) for line in Path("ledger").read_text().splitlines()]


def inspect():
    """Read the image in the current folder with SQLite alone, which takes milliseconds."""
    facts = ledger()
    copies = {str(file) for file in Path().rglob("*.db")} - {STORE}
    assert copies >= {fact[1] for fact in facts if fact[0] == "backup"}, "a finished backup is missing"
    for copy in copies:
        assert column("PRAGMA integrity_check", copy) == ["ok"], "a backup is damaged"
        assert column("SELECT 1 FROM sqlite_master", copy), "a backup is empty"
    with closing(sqlite3.connect(STORE)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)], "the store is damaged"
        for query in {fact[1] for fact in facts if fact[0] == "stored"}:
            assert connection.execute(query).fetchone()[0], f"an acknowledged call is lost: {query}"


def boot(first):
    """Start again on the image in the current folder, with the program `first`."""
    facts = ledger()
    if ("opened",) in facts and first != "app":
        run_dura(first, STORE)
    open_shop()
    run_dura("check", STORE)
    inspect()
    keys = sorted(
        column("SELECT idempotency_key FROM tasks WHERE task_name = 'order' AND idempotency_key LIKE '%-%-%'")
    )
    assert sorted(column("SELECT key FROM orders")) == [key for key in keys if not key.startswith("plain")], (
        "half a transaction is left"
    )
    handles = [order.handle(key=key) for key in keys]
    for key, handle in zip(keys, handles, strict=True):
        if handle.status() != "completed":
            app.emit(f"paid:{key}")
            handle.send("home", key="address")
    began = time.monotonic()
    with app.workers():
        while handles := [each for each in handles if each.status() != "completed"]:
            assert time.monotonic() < began + PATIENCE, f"a task does not finish: {handles[0].status()}"
            for asked in app.engine.open_questions():  # A person looks up whether the step has happened.
                if step := {"order": "charge", "parcel": "ship"}.get(asked.task_name):
                    key = app.info(asked.task_id).params["key"]
                    assert ("finished", key, step) not in facts, "a finished step is doubted"
                    app.answer(asked.task_id, "done" if ("effect", key, step) in facts else "again")
            time.sleep(0.1)
    facts = ledger()
    for key in keys:
        assert facts.count(("effect", key, "charge")) == facts.count(("effect", key, "ship")) == 1, (
            f"a step with once=True repeats: {key}"
        )
        for step in "reserve", "pack":
            assert ("effect", key, step) not in facts[facts.index(("finished", key, step)) :], (
                f"a finished step runs again: {key}"
            )
    assert sorted(column("SELECT key FROM books")) == keys, "a transaction did not happen exactly once"
    run_dura("check", STORE)


if __name__ == "__main__":
    boot(sys.argv[1])
