"""Streams after a fork, and at the end of a process."""

import sys
from pathlib import Path

import pytest

from support.processes import forked
from support.stores.stores import Address

PROGRAM = """
import asyncio, os, sys, warnings
from dura import Context, Dura

warnings.simplefilter("ignore", DeprecationWarning)  # It forks while threads run.
app = Dura(sys.argv[1])

@app.task
def echo(ctx: Context) -> None:
    ctx.publish("ready")
    ctx.publish(ctx.receive("word"))

async def rest(handle, after):
    return [item.value async for item in handle.astream(after=after, timeout=60)]

def talk(word):
    with app.workers(1):
        handle = echo.spawn()
        ready = next(handle.stream(timeout=60))
        handle.send(word)
        print(*asyncio.run(rest(handle, ready.number)), flush=True)

talk("parent")
if (child := os.fork()) == 0:
    talk("child")
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
talk("again")
"""


@pytest.mark.posix(reason="Windows has no fork")
def test_a_forked_child_publishes_and_reads_and_no_log_stays_behind(path: Address) -> None:
    done = forked.run([sys.executable, "-c", PROGRAM, str(path)], capture_output=True, text=True, timeout=120)
    assert (done.stdout.split(), done.stderr) == (["parent", "child", "again"], "")
    assert not Path(f"{path}-wal").exists()
