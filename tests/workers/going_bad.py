"""An application for `test_replacing.py`, whose tasks spoil their processes. The environment names its store and its folder."""

from __future__ import annotations

import os
import subprocess
import time
from pathlib import Path

from dura import Context, Dura, RetryStrategy, Step
from workers.program import exists

folder, app = Path(os.environ["BAD_FOLDER"]), Dura(os.environ["BAD_STORE"])
leaked: list[bytes] = []


def note(line: str, pid: int | None = None) -> None:
    with (folder / "ledger").open("a") as ledger:
        ledger.write(f"{line} {pid or os.getpid()}\n")


def note_survivors() -> None:
    for line in (folder / "ledger").read_text().splitlines():
        word, pid = line.split()
        if word in ("hangs", "program") and exists(int(pid)):
            note("survivor", int(pid))


def convert() -> None:
    note_survivors()
    note("hangs")
    program = subprocess.Popen(["sleep", "600"])
    note("program", program.pid)
    program.wait()


def refund() -> None:
    note_survivors()
    note("refund")


@app.task
def film(ctx: Context) -> None:
    ctx.on_failure("refund", refund)
    ctx.step(
        Step("convert", timeout=0.1, attempts=2, retry=RetryStrategy(kind="fixed", base_seconds=0)), convert
    )


def leak() -> None:
    note("leaks")
    leaked.append(b"x" * 120 * 2**20)


def wait_to_go() -> None:
    while not (folder / "go").exists():
        time.sleep(0.02)


@app.task(crashes=1)
def report(ctx: Context) -> None:
    ctx.step("load", leak)
    ctx.step("wait", wait_to_go)
    ctx.step("send", note, "sent")


@app.task(crashes=1)
def huge(ctx: Context) -> None:
    ctx.step("load", lambda: (leak(), wait_to_go()))
