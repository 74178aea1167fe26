"""A user's first hour, from outside. `run.py` runs it with the wheel, on other builds of Python.

The lease is far longer than any wait here, so a takeover proves that a process's end was noticed.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from support.processes.waiting import kill, wait_until
from tui.support.far_end import Terminal
from workers.handlers.program import exists

SHOP = """
import asyncio, logging, os, subprocess, time
from dura import Context, Cron, Dura

logging.getLogger("dura.workers").setLevel(logging.INFO)
app = Dura("shop.db")

def note(file: str, word: object) -> None:
    with open(file, "a") as ledger:
        ledger.write(f"{word} ")

def pack() -> None:
    note("packers", os.getpid())
    while not os.path.exists("packed"):
        time.sleep(0.02)

@app.task
def order(ctx: Context) -> str:
    ctx.step("reserve", note, "reserved", "o1")
    ctx.step("pack", pack)
    return ctx.wait_for_event("paid:o1")

@app.task
def convert() -> None:
    if not os.path.exists("programs"):
        note("programs", subprocess.Popen(["sleep", "600"]).pid)
    pack()

@app.task
async def double(number: int) -> int:
    await asyncio.sleep(0.01)
    return 2 * number

app.schedule("leap day", Cron("0 3 29 2 *", tz="Europe/Berlin"), double, 1)
"""

ORDER = "order.options(key='o1').spawn()"


@pytest.fixture
def worker(tmp_path, monkeypatch):
    """Starts `dura worker` in the folder of the shop."""
    monkeypatch.chdir(tmp_path)
    Path("shop.py").write_text(SHOP)
    started = []
    with Path("log").open("a") as log:

        def start(*options):
            command = [script("dura"), "worker", "shop:app", "--lease=1h", "--grace=1h", *options]
            started.append(subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True))
            return started[-1]

        yield start
    for process in started:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    assert "Traceback" not in Path("log").read_text()


def script(name):
    return Path(sys.executable).with_name(name)


def run(name, *arguments):
    done = subprocess.run([script(name), *arguments], capture_output=True, text=True, timeout=90, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    return done.stdout.strip()


def evaluate(expression):
    return run("python", "-c", f"from shop import *; print({expression})")


def words(file):
    return Path(file).read_text().split() if Path(file).exists() else []


def test_an_order_survives_a_kill_shows_in_the_monitor_and_ends_after_an_emit(worker, request):
    evaluate(ORDER)
    first = worker()
    wait_until(lambda: words("packers"))
    assert evaluate("double.spawn(21).result()") == "42"
    first.kill()
    first.wait()
    Path("packed").touch()
    worker()
    wait_until(lambda: "paid:o1" in run("dura", "why", "shop.db", "key=o1"))
    assert "shop.db" in run("dura", "status", "shop.db")

    monitor = Terminal(script("dura-tui"), "shop.db", size=(140, 40))
    request.addfinalizer(monitor.end)
    wait_until(lambda: "Overview" in monitor.shown().text)
    monitor.press("4")
    wait_until(lambda: "paid:o1" in monitor.shown().text)
    monitor.press("q")
    assert monitor.process.wait(60) == 0

    run("dura", "emit", "shop.db", "paid:o1", "--payload", '"card"')
    assert evaluate(f"{ORDER}.result()") == "card"
    assert words("reserved") == ["o1"]
    run("dura", "check", "shop.db")


def test_a_supervisor_replaces_a_killed_process_and_lets_its_task_finish_at_a_stop(worker):
    task = evaluate("convert.spawn().task_id")
    pool = worker("--processes=2")
    wait_until(lambda: words("packers"))
    kill(int(words("packers")[0]))
    wait_until(lambda: len(words("packers")) == 2 and not exists(int(words("programs")[0])))
    os.killpg(pool.pid, signal.SIGTERM)
    wait_until(lambda: "are shutting down, " in Path("log").read_text())
    Path("packed").touch()
    assert pool.wait(60) == 0
    assert evaluate(f"app.engine.get_task({task!r}).state") == "completed"


def test_an_old_store_is_upgraded_when_a_program_opens_it(tmp_path):
    store = shutil.copy(Path(__file__).parents[2] / "fixtures" / "store-1.3.0.db", tmp_path)
    program = "import sys, dura; print(dura.DurableEngine(sys.argv[1]).check())"
    assert subprocess.check_output([script("python"), "-c", program, store], text=True, timeout=90) == "()\n"


def test_every_page_that_the_help_or_a_docstring_names_is_installed():
    manual = Path(run("dura", "--help").splitlines()[-1])
    sources = [*manual.parent.rglob("*.py"), *manual.parent.with_name("dura_tui").rglob("*.py")]
    named = {
        name
        for file in sources
        for name in re.findall(r"docs/([\w/.-]+\.(?:md|sql))", file.read_text("utf-8"))
    }
    assert manual.is_relative_to(Path(sys.prefix).resolve()) or manual.is_relative_to(sys.prefix)
    assert "reference/formats.md" in named
    assert [name for name in named if not (manual / name).is_file()] == []
    # The scripts that build the manual stay out. `wheel_contents.py` checks the examples and the pictures.
    assert {file.suffix for file in manual.iterdir() if file.is_file()} == {".md", ".sql"}
