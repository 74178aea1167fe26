"""Healthy tasks among bad ones. Run as a program, it is a pool: `mixed.py STORE LEDGER PROCESSES QUEUE...`.

With 0 processes, the pool has no supervisor. Each of its periodic jobs raises an exception every few seconds.

Its lines in the ledger:

    effect NUMBER STEP PID      a step of a task that has to complete, or the undo step of such a task
    began NUMBER CALL PID       a call of a step that hangs, or of its undo step, whose CALL is "undo"
    overran NUMBER CALL PID     that call, or its program, still executes after the timeout
    program PROGRAM PID         the process PID has started a program that does not end by itself
    killed NUMBER PID           a task kills its process
    holds NUMBER STEP PID       a step of a healthy task waits until its process is killed
    refused serving PID         the `serving` hook has failed
    raised PID JOB...           a periodic job has raised an exception
"""

import asyncio
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Final
from uuid import uuid4

if __name__ in ("__main__", "__mp_main__"):
    sys.path.insert(0, str(Path(__file__).parents[2]))

from dura import AsyncContext, Context, Dura, RetryStrategy, Step
from dura.app import periodic_jobs
from dura.workers.background.job_runner import JobFunction, Runner
from simulations.soak.ledger import Ledger

MAX_MEMORY: Final = 100 * 2**20
LEAK: Final = 4 * 2**20
CRASHES: Final = 2

HOOK_FAILS: Final = "hook fails"
KILLS_ARE_OVER: Final = "kills are over"
"""Files beside the ledger, with which the test steers the pools."""

_RETENTION: Final = "3s"
_GRACE: Final = 1.5
_LONG_GRACE: Final = 120.0
"""Of the pool that is killed during its drains, so that even on a busy machine the kill comes first."""

_TIMEOUT: Final = 0.3
_HANG: Final = Step("hang", timeout=_TIMEOUT, attempts=2, retry=RetryStrategy(kind="none"))

_OVERRUN: Final = 'sleep "$1"; while echo "$2" >> "$3"; do sleep 0.05; done'
"""A shell script that waits, and then appends a line to a file again and again."""

_leaked: Final[list[bytes]] = []


class Clients:
    """A hook that cannot open for stretches."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger

    async def serving(self) -> AsyncIterator[None]:
        if self._ledger.path.with_name(HOOK_FAILS).exists():
            self._ledger.write("refused", "serving", os.getpid())
            raise ConnectionError("the database refuses this worker")
        yield


def break_jobs(ledger: Ledger) -> None:
    """Let each periodic job of this process raise an exception soon after its start, and then every few seconds."""
    add = Runner.add

    def add_broken(runner: Runner, name: str, turn: JobFunction) -> None:
        chance = Random(name)
        # No process lives until the second turn of `statistics`.
        due = 0.0 if name == "statistics" else time.monotonic() + chance.uniform(0, 3)

        def broken() -> float | None:
            nonlocal due
            if time.monotonic() < due:
                return turn()
            due = time.monotonic() + chance.uniform(5, 15)
            ledger.write("raised", os.getpid(), name)
            raise ZeroDivisionError(name)

        add(runner, name, broken)

    Runner.add = add_broken  # type: ignore[method-assign, assignment]


def make_app(store: Path | str, ledger: Ledger) -> Dura:
    # A task that fails although it should not stays in the store.
    app = Dura(store, retention=_RETENTION, failure_retention="1h")
    app.hook(Clients(ledger))
    bad = app.task(queue="bad", failure_retention=_RETENTION)

    def effect(number: int, step: str) -> str:
        ledger.write("effect", number, step, os.getpid())
        time.sleep(0.02)
        return "x" * 2000

    async def async_effect(number: int, step: str) -> str:
        await asyncio.sleep(0.02)
        return await asyncio.to_thread(effect, number, step)

    def leak(number: int) -> None:
        _leaked.append(b"x" * LEAK)
        effect(number, "first")

    def start(*command: object) -> subprocess.Popen[bytes]:
        program = subprocess.Popen(list(map(str, command)))
        ledger.write("program", program.pid, os.getpid())
        return program

    def convert(number: int) -> None:
        start("sleep", 3600)
        subprocess.run(["sh", "-c", "sleep 0.5; true"], check=True)
        effect(number, "first")

    def hang(number: int, how: str) -> None:
        about = number, uuid4().hex, os.getpid()
        ledger.write("began", *about)
        if how == "in a program":
            line = " ".join(map(str, ("overran", *about)))
            program = start("sh", "-c", _OVERRUN, "sh", 2 * _TIMEOUT, line, ledger.path)
            raise subprocess.CalledProcessError(program.wait(), "sh")
        time.sleep(2 * _TIMEOUT)
        for _ in range(10 if how == "for a while" else sys.maxsize):
            ledger.write("overran", *about)
            time.sleep(0.05)

    def undo_hang(number: int) -> None:
        ledger.write("began", number, "undo", os.getpid())

    def kill(number: int) -> None:
        start("sleep", 3600)
        ledger.write("killed", number, os.getpid())
        os.kill(os.getpid(), signal.SIGKILL)

    def hold(number: int, step: str) -> None:
        """The first call waits to be killed."""
        if not (held := ledger.path.with_name(f"held {number} {step}")).exists():
            held.touch()
            ledger.write("holds", number, step, os.getpid())
            while not ledger.path.with_name(KILLS_ARE_OVER).exists():
                time.sleep(0.1)
        effect(number, step)

    @app.task(attempts=1)
    def ordinary(ctx: Context, number: int) -> None:
        ctx.on_failure("undo", effect, number, "undo")
        ctx.step(Step("first", attempts=1), effect, number, "first")
        ctx.sleep("pause", 0.05)
        ctx.step(Step("last", attempts=1), effect, number, "last")

    @app.task(attempts=1)
    async def awaiting(ctx: AsyncContext, number: int) -> None:
        ctx.on_failure("undo", effect, number, "undo")
        await ctx.step(Step("first", attempts=1), async_effect, number, "first")
        await ctx.step(Step("last", attempts=1), async_effect, number, "last")

    @app.task(attempts=1)
    def leaking(ctx: Context, number: int) -> None:
        ctx.step(Step("first", attempts=1), leak, number)
        ctx.step(Step("last", attempts=1), effect, number, "last")

    @app.task(attempts=1)
    def converting(ctx: Context, number: int) -> None:
        ctx.on_failure("undo", effect, number, "undo")
        ctx.step(Step("first", attempts=1), convert, number)
        ctx.step(Step("last", attempts=1), effect, number, "last")

    @app.task(queue="imports", attempts=1, crashes=1)
    def importing(ctx: Context, number: int) -> None:
        ctx.on_failure("undo", effect, number, "undo")
        for step in ("first", "last"):
            ctx.step(Step(step, attempts=1), hold, number, step)

    @app.task(queue="imports", attempts=1, crashes=1)
    async def importing_async(ctx: AsyncContext, number: int) -> None:
        ctx.on_failure("undo", effect, number, "undo")
        for step in ("first", "last"):
            await ctx.step(Step(step, attempts=1), hold, number, step)

    @bad
    def hanging(ctx: Context, number: int, how: str) -> None:
        ctx.on_failure("undo", undo_hang, number)
        ctx.step(_HANG, hang, number, how)

    @bad
    async def hanging_async(ctx: AsyncContext, number: int, how: str) -> None:
        ctx.on_failure("undo", undo_hang, number)
        await ctx.step(_HANG, hang, number, how)

    @app.task(queue="bad", failure_retention=_RETENTION, crashes=CRASHES)
    def killing(ctx: Context, number: int) -> None:
        ctx.step("kill", kill, number)

    return app


if __name__ in ("__main__", "__mp_main__"):
    # The pool's processes import this file to find the application.
    app = make_app(sys.argv[1], Ledger(Path(sys.argv[2])))
    break_jobs(Ledger(Path(sys.argv[2])))
    if __name__ == "__main__":
        # A pool that is killed while it cleans up keeps the lease for that, and a minute is long beside the retention here.
        periodic_jobs._LEASE_SECONDS = 6.0
        logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(process)d %(message)s")
        processes, queues = int(sys.argv[3]), sys.argv[4:]
        app.run(
            workers=4,
            processes=processes or 1,
            queues=queues,
            max_memory=MAX_MEMORY if processes else None,
            grace=_LONG_GRACE if queues == ["imports"] else _GRACE,
        )
