"""A worker for `test_poison.py`: a task that kills its process, beside two that finish only if they are left alive for a while."""

import asyncio
import os
import sys
import time
from pathlib import Path

from dura import AsyncContext, Context, Dura
from dura.app.execution import run_preconditions
from dura.store.claims import crash_blame
from dura.workers.background import job_runner

folder, app = Path(sys.argv[1]), Dura(sys.argv[2])
job_runner.TURN_SECONDS, run_preconditions._MAX_PAUSE_SECONDS = 0.02, 0.2
crash_blame.LeaseHolder.end_if_dead = lambda holder, now: now
began = set()


def note(what):
    with (folder / "ledger").open("a") as ledger:
        ledger.write(f"{what}\n")


def deaths():
    return (folder / "ledger").read_text().count("death")


def work(name):
    """In the first two processes, it lasts until the death. Afterwards it lasts long enough to meet the poison, if that may run."""
    began.add(name)
    time.sleep(0.3 if deaths() >= 2 else 60)
    began.remove(name)


@app.task(crashes=2, ask_before_undo=False)
def poison(ctx: Context) -> None:
    ctx.on_failure("tidy", note, "tidied")
    if sys.argv[3] == "in a step":
        ctx.step("load", kill)
    else:
        kill()


def kill():
    while deaths() < 2 and len(began) < 2:
        time.sleep(0.01)
    note(f"death beside {len(began)}")
    os.kill(os.getpid(), 9)


@app.task(crashes=1)
def export(ctx: Context) -> None:
    ctx.step("export", work, "export")


@app.task(crashes=1)
async def fetch(ctx: AsyncContext) -> None:
    await ctx.step("fetch", asyncio.to_thread, work, "fetch")


if __name__ == "__main__":
    (folder / "ledger").touch()
    handles = [task.options(key=task.name).spawn() for task in (poison, export, fetch)]
    with app.workers(3):
        while not all(each.status() in ("completed", "failed") for each in handles):
            time.sleep(0.02)
    print(*(each.status() for each in handles), handles[0].info().failure_reason["type"])  # noqa: T201
