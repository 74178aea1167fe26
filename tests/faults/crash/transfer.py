"""Records a transfer and books it in a step, and is killed before its nth statement: `python transfer.py STORE`.

It does so for each n, in a forked process, until one comes through. For each it prints the ledger after the kill, and after another worker
has finished.
"""

import os
import sys
from contextlib import closing
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from dura import Context, Dura, DurableEngine, Transaction, process_task
from dura.base.store_address import is_server
from faults.crash.victims import Trap
from support.runner.searching import SOAK
from support.stores import contents
from support.stores.stores import plain

app = Dura("bank.db")


def book(tx: Transaction) -> None:
    tx.execute("INSERT INTO ledger VALUES ('booked')")


@app.task
def transfer(ctx: Context) -> None:
    ctx.transaction("book", book)


def open_store(path: str, day: int) -> DurableEngine:
    app.use(DurableEngine(path, clock=lambda: datetime(2026, 1, day, tzinfo=UTC), synchronous="NORMAL"))
    return app.engine


def work() -> None:
    while (task := app.engine.claim_task(worker_id="w")) is not None:
        process_task(app.engine, handlers=app.handlers(), task=task)


def _victim(path: str, kill_at: int) -> None:
    trap = Trap({"path": path, "kill_at": kill_at})
    open_store(path, day=1)
    trap.armed = True
    with plain(path) as connection:
        connection.execute("BEGIN")
        connection.execute("INSERT INTO ledger VALUES ('ordered')")
        app.using(getattr(connection, "driver", connection)).spawn(transfer)
        connection.execute("COMMIT")
    work()
    os._exit(0)


def _ledger(path: str) -> str:
    with plain(path) as connection:
        # A server may still be committing for the killed process.
        connection.execute("BEGIN IMMEDIATE")
        return " ".join(
            entry for (entry,) in connection.execute("SELECT entry FROM ledger ORDER BY entry DESC")
        )


def main(path: str) -> None:
    with closing(open_store(path, day=1)), plain(path) as connection:
        connection.execute("CREATE TABLE ledger (entry TEXT)")
        blank = contents.keep(connection) | {"ledger": []}
    app.handlers()  # Loads their modules once for all.
    for number in count(1, 5 if is_server(path) and not SOAK else 1):
        with plain(path) as connection:
            contents.restore(connection, blank)
        if os.fork() == 0:
            _victim(path, number)
        code = os.waitstatus_to_exitcode(os.wait()[1])
        with closing(open_store(path, day=2)) as engine:
            killed = _ledger(path)
            work()
            sys.stdout.write(f"{killed},{_ledger(path)}\n")
            assert engine.check() == ()
        if code >= 0:
            sys.exit(code)


if __name__ == "__main__":
    main(sys.argv[1])
