"""Stepping to the end of a replay under `--pdb` shows no exception by which dura ends the function."""

import sys

import pytest

from support.processes import forked

PROGRAM = """
import time
from dura import AsyncContext, Context, Dura

app = Dura("shop.db")

@app.task
def ordinary(ctx: Context) -> None:
    ctx.step("charge", int)
    ctx.ask("ship", "Ship it?")

@app.task
async def asynchronous(ctx: AsyncContext) -> None:
    await ctx.step("charge", int)
    await ctx.ask("ship", "Ship it?")

if __name__ == "__main__":
    with app.workers():
        handles = [ordinary.spawn(), asynchronous.spawn()]
        while any(handle.status() != "sleeping" for handle in handles):
            time.sleep(0.01)
    print(*(handle.task_id for handle in handles))
"""


def python(folder, *arguments, keys=""):
    (folder / "keys").write_text(keys)
    with (folder / "keys").open() as typed:
        command = [sys.executable, *arguments]
        done = forked.run(command, cwd=folder, stdin=typed, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop")
    (folder / "shop.py").write_text(PROGRAM)
    return folder, dict(zip(("ordinary", "async"), python(folder, "shop.py").split()[-2:], strict=True))


@pytest.mark.parametrize("command", ["next", "step"])
@pytest.mark.parametrize("kind", ["ordinary", "async"])
def test_stepping_over_a_wait_reports_no_mistake(shop, kind, command):
    folder, ids = shop
    arguments = ("-m", "dura", "replay", "shop:app", "--task", ids[kind], "--pdb")
    shown = python(folder, *arguments, keys=f"{command}\n" * 8 + "continue\n")
    assert "(Pdb)" in shown
    assert not [word for word in ("Stop:", "CancelledError", "thread", "Traceback") if word in shown]
