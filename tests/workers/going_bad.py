"""An application for `test_replacing.py`, whose tasks spoil their processes. The environment names its store and its folder."""

from __future__ import annotations

import asyncio
import ctypes
import os
import subprocess
import time
from pathlib import Path

from dura import AsyncContext, Context, Dura, RetryStrategy, Step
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


async def convert_async() -> None:
    note_survivors()
    ledger = folder / "ledger"
    shell = await asyncio.create_subprocess_shell(f"sleep 600 & echo program $! >> {ledger}; wait")
    note("program", shell.pid)
    await shell.wait()


@app.task
async def clip(ctx: AsyncContext) -> None:
    ctx.on_failure("refund", refund)
    retry = RetryStrategy(kind="fixed", base_seconds=0)
    await ctx.step(Step("convert", timeout=3.0, attempts=2, retry=retry), convert_async)


@app.task(crashes=1)
def frozen(ctx: Context) -> None:
    ctx.step(Step("match", timeout=2.0), lambda: ctypes.PyDLL(None).sleep(600))


@app.task
def spill() -> None:
    leak()


@app.task(crashes=1)
def patient(ctx: Context) -> None:
    spill.spawn()
    ctx.step("wait", wait_to_go)
