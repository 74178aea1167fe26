"""An application whose steps start programs. `python converting.py PROCESSES` runs its workers, in the folder of its store."""

import asyncio
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from dura import AsyncContext, Context, Dura, RetryAfter, Step
from workers.supervisor.appending import append

app = Dura("store.db")

HOLD = ["sh", "-c", 'test -e go && exit; echo "program $$" >> ledger; exec sleep 600']
if sys.platform == "win32":
    HOLD = [sys.executable, "-S", str(Path(__file__).with_name("appending.py"))]
CONVERT = Step("convert", give_up_on=(Exception,))


def note(line: str, pid: int | None = None) -> None:
    append(Path("ledger"), f"{line} {pid or os.getpid()}")


def convert() -> None:
    """Fail as a step does that gives no hint of a signal."""
    if subprocess.call(HOLD):
        raise RuntimeError("the conversion has failed")


async def convert_async() -> None:
    program = await asyncio.create_subprocess_exec(*HOLD)
    if await program.wait():
        raise RuntimeError("the conversion has failed")


@app.task
def film(ctx: Context) -> None:
    ctx.on_failure("delete", note, "undone")
    ctx.step(CONVERT, convert)


@app.task
async def async_film(ctx: AsyncContext) -> None:
    await ctx.step(CONVERT, convert_async)


@app.task(attempts=1)
def plain_film() -> None:
    convert()


@app.task
def checked_film(ctx: Context) -> None:
    ctx.step(CONVERT, subprocess.check_call, HOLD)


@app.task
def wrapped_film(ctx: Context) -> None:
    def convert_in_a_shell() -> None:
        try:
            subprocess.check_call(["sh", "-c", '"$@"; exit $?', "sh", *HOLD])
        except subprocess.CalledProcessError as error:
            raise RuntimeError("the conversion has failed") from error

    ctx.step(CONVERT, convert_in_a_shell)


@app.task(attempts=1)
def plain_checked_film() -> None:
    subprocess.check_call(HOLD)


@app.task
async def async_checked_film(ctx: AsyncContext) -> None:
    await ctx.step(CONVERT, subprocess.check_call, HOLD)


@app.task
def film_once(ctx: Context) -> None:
    ctx.step(Step("convert", once=True, give_up_on=(Exception,)), convert)


@app.task
def postponed_film() -> None:
    if subprocess.call(HOLD):
        raise RetryAfter(3600)


@app.task(attempts=1)
def fail_later() -> None:
    note("waiting")
    while not Path("go").exists():
        time.sleep(0.01)
    raise ValueError("a failure of its own")


@app.task
def family() -> None:
    """Start programs in each way that could hide them, unless an earlier run has."""
    if Path("started").exists():
        return
    Path("started").touch()
    if sys.platform == "win32":
        start_family_on_windows()
    else:
        start_family()
    note("worker")
    convert()


def start_family_on_windows() -> None:
    sleep = [sys._base_executable, "-S", "-c", "import time; time.sleep(600)"]
    note("detached", subprocess.Popen(sleep, creationflags=subprocess.CREATE_BREAKAWAY_FROM_JOB).pid)
    for flag in (0, subprocess.CREATE_NEW_PROCESS_GROUP, subprocess.DETACHED_PROCESS):
        note("program", subprocess.Popen(sleep, creationflags=flag).pid)
    orphan = f"from subprocess import *; print(Popen({sleep}, stdout=DEVNULL).pid)"
    note("program", int(subprocess.check_output([sleep[0], "-S", "-c", orphan])))


def start_family() -> None:
    sleep = ["/bin/sleep", "600"]
    note("detached", subprocess.Popen(sleep, start_new_session=True).pid)
    note("program", subprocess.Popen(sleep, env={}).pid)
    note("program", subprocess.Popen(sleep, process_group=0).pid)
    subprocess.check_call(["sh", "-c", 'sleep 600 & echo "program $!" >> ledger'])
    if (fork := os.fork()) == 0:
        time.sleep(600)
        os._exit(0)
    note("program", fork)


@app.task
def talk() -> None:
    subprocess.check_call(
        ["sh", "-c", 'echo asking > /dev/tty; read word < /dev/tty; echo "$word $$" >> ledger']
    )
    note("debugging")
    breakpoint()
    note("continued")


@app.task
def stubborn() -> None:
    note("worker")
    subprocess.call(["sh", "-c", 'trap "" INT; echo "program $$" >> ledger; exec sleep 600'])
    raise RuntimeError("the program has ended")


class Clients:
    async def serving(self) -> AsyncIterator[None]:
        note("opened")
        yield
        note("closed")


app.hook(Clients())

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if sys.argv[1] == "block":
        with suppress(KeyboardInterrupt), app.workers():
            while True:
                time.sleep(0.05)
    else:
        app.run(8, processes=int(sys.argv[1]), grace=600)
