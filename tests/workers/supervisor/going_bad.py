"""An application for `test_replacing.py`, whose tasks spoil their processes. The environment names its store and its folder."""

import asyncio
import ctypes
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

from dura import AsyncContext, Context, Dura, Limit, RetryStrategy, Step
from dura.base.system.processes.memory import resident_bytes
from workers.handlers.program import exists
from workers.supervisor.appending import append

folder, app = Path(os.environ["BAD_FOLDER"]), Dura(os.environ["BAD_STORE"], ask_before_undo=False)
leaked: list[bytes] = []

SLEEP = [sys.executable, "-S", "-c", "import time; time.sleep(600)"]
PARENT = f"import subprocess; child = subprocess.Popen({SLEEP}); print(child.pid, flush=True); child.wait()"


def note(line: str, pid: int | None = None) -> None:
    append(folder / "ledger", f"{line} {pid or os.getpid()}")


def note_survivors() -> None:
    for line in (folder / "ledger").read_text().splitlines():
        word, pid = line.split()
        if word in ("hangs", "program") and exists(int(pid)):
            note("survivor", int(pid))


def convert() -> None:
    note_survivors()
    note("hangs")
    program = subprocess.Popen(SLEEP)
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


def keep_growing() -> None:
    leak()
    for _ in range(600):
        leaked.append(b"x" * 2**20)
        time.sleep(0.05)


@app.task(crashes=1)
def huge(ctx: Context) -> None:
    ctx.step("load", keep_growing)


async def convert_async() -> None:
    note_survivors()
    parent = await asyncio.create_subprocess_exec(sys.executable, "-S", "-c", PARENT, stdout=subprocess.PIPE)
    note("program", parent.pid)
    note("program", int(await parent.stdout.readline()))
    await parent.wait()


@app.task
async def clip(ctx: AsyncContext) -> None:
    ctx.on_failure("refund", refund)
    retry = RetryStrategy(kind="fixed", base_seconds=0)
    await ctx.step(Step("convert", timeout=3.0, attempts=2, retry=retry), convert_async)


def freeze() -> None:
    if sys.platform == "win32":
        ctypes.PyDLL("kernel32").Sleep(600_000)
    else:
        ctypes.PyDLL(None).sleep(600)


@app.task(crashes=1)
def frozen(ctx: Context) -> None:
    ctx.step(Step("match", timeout=2.0), freeze)


@app.task(timeout=0.05, crashes=1, attempts=2, retry=RetryStrategy(kind="fixed", base_seconds=0))
def overdue() -> None:
    note_survivors()
    note("hangs")
    time.sleep(600)


@app.task(timeout=0.05, crashes=1)
async def blocking() -> None:
    threading.Event().wait(600)


async def block_once() -> None:
    if not (folder / "blocked").exists():
        (folder / "blocked").touch()
        threading.Event().wait(600)


@app.task(crashes=1)
async def hiccup(ctx: AsyncContext) -> None:
    await ctx.step(Step("fetch", timeout=0.5), block_once)


@app.task
def spill() -> None:
    threading.Thread(target=keep_growing, daemon=True).start()


@app.task
def fill() -> None:
    """Leak until the process is just above 110M, so that it does not grow after the supervisor has noticed."""
    while (resident_bytes(os.getpid()) or 0) < 112 * 2**20:
        leaked.append(b"x" * 2**20)


@app.task(crashes=1)
def export(ctx: Context) -> None:
    ctx.step("write", lambda: [note("exports"), wait_to_go()])


@app.task(crashes=1)
async def export_async(ctx: AsyncContext) -> None:
    async def write() -> None:
        note("exports")
        await asyncio.to_thread(wait_to_go)

    await ctx.step("write", write)


@app.task(crashes=1)
def patient(ctx: Context) -> None:
    spill.spawn()
    ctx.step("wait", wait_to_go)


@app.task(limit=Limit("site"))
def publish(hangs: bool) -> None:
    note_survivors()
    note("hangs" if hangs else "published")
    time.sleep(600 * hangs)
