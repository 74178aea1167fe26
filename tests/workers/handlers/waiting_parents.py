"""An application for `test_waiting_parents.py`. The environment names its store and its folder."""

import os
import time
from pathlib import Path

from dura import Dura, Limit
from workers.supervisor.appending import append

folder, app = Path(os.environ["WAITING_FOLDER"]), Dura(os.environ["WAITING_STORE"])
ONE = Limit("bank", 1, only_running=True)


def note(line: str) -> None:
    append(folder / "ledger", f"{line} {os.getpid()}")


@app.task
def double(number: int) -> int:
    note("child")
    return 2 * number


@app.task
def parent(number: int) -> int:
    note("parent")
    return double.spawn(number).result()


@app.task(queue="bank", limit=ONE)
def pay() -> None:
    note("paying")
    while not (folder / "go").exists():
        time.sleep(0.02)
    note("paid")


@app.task(limit=ONE, crashes=1)
def payout() -> None:
    note("began")
    pay.spawn().result()
