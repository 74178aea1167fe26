"""`dura replay --task ID --pdb`, with a person at a terminal."""

import os
import re
import select
import subprocess
import sys
from contextlib import closing

import pytest

from support.processes.waiting import wait_until
from support.stores.stores import dump

pytestmark = pytest.mark.slow

PROGRAM = """\
import asyncio, os, time
from dura import AsyncContext, Context, Dura, GiveUp

app = Dura("shop.db")

def effect(name: str) -> int:
    with open("ledger", "a") as ledger:
        ledger.write(f"{name} ")
    if name == "declined":
        raise GiveUp("no money")
    return len(name)

@app.task
def order(ctx: Context, card: str) -> int:
    boxes = ctx.step("reserve", effect, "reserve")
    ctx.on_failure("release", effect, "release")
    amount = boxes * 10
    paid = ctx.step("charge", effect, card)
    total = amount + paid
    return total

@app.task
async def compare(ctx: AsyncContext) -> None:
    prices = await asyncio.gather(ctx.step("north", effect, "north"), ctx.step("west", effect, "west"))
    if "STOP" in os.environ:
        breakpoint()
    async with asyncio.timeout(3600):
        await ctx.wait_for_event("open")
    await ctx.step("buy", effect, "buy")

if __name__ == "__main__":
    with app.workers():
        handles = {"failed": order.spawn("declined"), "completed": order.spawn("visa"), "sleeping": compare.spawn()}
        while any(handle.status() != state for state, handle in handles.items()):
            time.sleep(0.01)
    print(*(handle.task_id for handle in handles.values()))
"""


class Shop:
    def __init__(self, folder):
        self.folder = folder
        (folder / "shop.py").write_text(PROGRAM)
        made = subprocess.run(
            [sys.executable, "shop.py"], cwd=folder, capture_output=True, text=True, timeout=120, check=True
        )
        self.failed, self.completed, self.sleeping = made.stdout.split()

    def effects(self):
        return (self.folder / "ledger").read_text().split()


class Terminal:
    """A pseudo-terminal; on Windows, which has none with descriptors, two pipes."""

    def __init__(self, shop, *arguments, **environment):
        if sys.platform == "win32":
            (keys, self._keys), (self._screen, screen) = os.pipe(), os.pipe()
            environment["PYTHONUNBUFFERED"] = "1"  # A terminal gets each line at once.
        else:
            self._keys, keys = self._screen, screen = os.openpty()
        self.process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=shop.folder,
            stdin=keys,
            stdout=screen,
            stderr=screen,
            env={**os.environ, "TERM": "dumb", "HOME": str(shop.folder), **environment},
        )
        self._descriptors, self._shown = {keys, screen, self._keys, self._screen}, ""

    def prompt(self):
        """What is shown up to the next prompt."""
        wait_until(lambda: self._read().endswith("(Pdb) "))
        shown, self._shown = self._shown, ""
        return shown

    def type(self, line):
        os.write(self._keys, f"{line}\n".encode())
        return self.prompt()

    def end(self, line):
        os.write(self._keys, f"{line}\n".encode())
        wait_until(lambda: self._read() is not None and self.process.poll() is not None)
        return self.process.returncode, self._read()

    def close(self):
        self.process.kill()
        self.process.wait()
        for descriptor in self._descriptors:
            os.close(descriptor)

    def _read(self):
        while self._has_output():
            self._shown += re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", os.read(self._screen, 65536).decode())
        return self._shown

    def _has_output(self):
        if sys.platform == "win32":
            import _winapi
            import msvcrt

            return _winapi.PeekNamedPipe(msvcrt.get_osfhandle(self._screen))[0]
        return select.select([self._screen], [], [], 0)[0]


@pytest.fixture(scope="module")
def made_shop(tmp_path_factory):
    return Shop(tmp_path_factory.mktemp("shop"))


@pytest.fixture
def shop(made_shop):
    (made_shop.folder / "ledger").write_text("")
    before = dump(made_shop.folder / "shop.db")
    yield made_shop
    assert dump(made_shop.folder / "shop.db") == before


def debugging(shop, task_id):
    return closing(Terminal(shop, "-m", "dura", "replay", "shop:app", "--task", task_id[-8:], "--pdb"))


def test_a_failed_task_stops_at_its_step_which_is_only_called_on_request(shop):
    with debugging(shop, shop.failed) as terminal:
        shown = terminal.prompt()
        assert "step 'charge' failed: GiveUp: no money" in shown
        assert '-> paid = ctx.step("charge", effect, card)' in shown
        assert "(7, 70)" in terminal.type("p boxes, amount")
        assert terminal.type("where").count("->") == 1
        terminal.type("break 17")
        assert "-> amount = boxes * 10" in terminal.type("restart")
        assert "-> paid = " in terminal.type("step")
        assert "step 'charge' failed" in terminal.type("step")
        assert shop.effects() == []
        assert "effect()" in terminal.type("into")
        assert '-> raise GiveUp("no money")' in terminal.type("continue")
        assert "'declined'" in terminal.type("p name")
        assert terminal.end("continue")[0] == 0
    assert shop.effects() == ["declined"]


def test_a_completed_task_stops_at_its_end(shop):
    with debugging(shop, shop.completed) as terminal:
        assert "-> return total" in terminal.prompt()
        assert "74" in terminal.type("p total")
        assert "there is no next step" in terminal.type("into")
        assert terminal.end("quit")[0] == 0
    assert shop.effects() == []


def test_an_async_task_stops_at_its_wait_and_can_be_followed_beyond_it(shop):
    with debugging(shop, shop.sleeping) as terminal:
        assert '-> await ctx.wait_for_event("open")' in terminal.prompt()
        assert "[5, 4]" in terminal.type("p prices")
        terminal.type("tbreak 29")
        assert '-> await ctx.step("buy"' in terminal.type("continue")
        code, shown = terminal.end("continue")
    assert (code, shop.effects()) == (0, [])
    assert "Safe:" in shown


@pytest.mark.parametrize("how", ["another debugger", "breakpoint"])
def test_other_breakpoints_work_without_the_option(shop, how):
    command = ["-m", "dura", "replay", "shop:app", "--task", shop.sleeping]
    if how == "breakpoint":
        terminal = Terminal(shop, *command, STOP="1")
    else:
        terminal = Terminal(shop, "-m", "pdb", "-c", "break shop.py:25", "-c", "continue", *command)
    with closing(terminal):
        assert "compare()" in terminal.prompt()
        assert "[5, 4]" in terminal.type("p prices")
    assert shop.effects() == []
