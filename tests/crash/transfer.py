"""Records a transfer and books it in a step, and is killed before its nth statement: `python transfer.py FOLDER`.

It does so for each n, in a forked process with a store of its own, until one comes through.
"""

from __future__ import annotations

import os
import sqlite3
import sys
from contextlib import closing
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from shutil import copy

sys.path.insert(0, str(Path(__file__).parents[1]))

from crash.victims import Trap
from dura import Context, Dura, DurableEngine, Transaction, process_task

app = Dura("bank.db")


def book(tx: Transaction) -> None:
    tx.execute("INSERT INTO ledger VALUES ('booked')")


@app.task
def transfer(ctx: Context) -> None:
    ctx.transaction("book", book)


def open_store(path: Path, day: int) -> DurableEngine:
    app.use(DurableEngine(path, clock=lambda: datetime(2026, 1, day, tzinfo=UTC), synchronous="NORMAL"))
    return app.engine


def work() -> None:
    while (task := app.engine.claim_task(worker_id="w")) is not None:
        process_task(app.engine, handlers=app.handlers(), task=task)


def _victim(path: Path, kill_at: int) -> None:
    trap = Trap({"kill_at": kill_at})
    open_store(path, day=1)
    trap.armed = True
    with sqlite3.connect(path) as connection:
        connection.execute("INSERT INTO ledger VALUES ('ordered')")
        app.using(connection).spawn(transfer)
    work()
    os._exit(0)


def main(folder: Path) -> None:
    with closing(open_store(folder / "blank", day=1)), app.transaction() as tx:
        tx.execute("CREATE TABLE ledger (entry TEXT)")
    app.handlers()  # Loads their modules once for all.
    for number in count(1):
        path = Path(copy(folder / "blank", folder / f"{number}.db"))
        if os.fork() == 0:
            _victim(path, number)
        if (code := os.waitstatus_to_exitcode(os.wait()[1])) >= 0:
            sys.exit(code)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
