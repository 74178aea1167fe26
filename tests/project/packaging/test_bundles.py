"""A program works as a zipapp, and when PyInstaller has frozen it."""

import os
import shutil
import subprocess
import sys
import zipapp
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest
from PyInstaller.depend.bindepend import get_python_library_path
from PyInstaller.exceptions import PythonLibraryNotFoundError

import dura
from support.processes.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.posix(reason="the bundles are built only for the system that runs the suite"),
]

SOURCE = Path(dura.__file__).parents[1]

SHOP = """
import multiprocessing, os, signal, sys, threading
from dura import AsyncContext, Context, Cron, Dura
from dura.app.definitions.code_checksums import is_library
from dura.cli import main as command

app = Dura("shop.db", retention="30d")

@app.task
def order(ctx: Context, n: int) -> int:
    ctx.sleep("nap", 0.01)
    return ctx.step("add", lambda: n + 1)

@app.task
async def twice(ctx: AsyncContext, n: int) -> int:
    return await ctx.step("double", lambda: 2 * n)

app.schedule("nightly", Cron("0 2 * * *"), order, 0)

def buy():
    try:
        print("results", order.spawn(1).result(timeout=300), twice.spawn(2).result(timeout=300))
    finally:
        os.kill(os.getpid(), signal.SIGTERM)

def main():
    multiprocessing.freeze_support()
    assert is_library(Dura.task.__code__.co_filename) and not is_library(main.__code__.co_filename)
    started = []
    sys.addaudithook(lambda event, args: event == "subprocess.Popen" and started.extend(args[1]))
    threading.Thread(target=buy).start()
    app.run(1, supervise=True)
    print("guard", "dura-guard" in started)
    assert command(["check", "shop.db"]) == 0
    sys.exit(command(["metrics", "--rules"]))

if __name__ == "__main__":
    main()
"""

MONITOR = """
import asyncio, dura, dura_tui.app

async def show():
    app = dura_tui.app.DuraApp("shop.db")
    async with app.run_test():
        app.read_rest()
        print(*(name for name, _ in app.stylesheet.source), file=open("styles", "w"), flush=True)

dura.DurableEngine("shop.db").close()
asyncio.run(show())
"""

ORPHAN = """
import os, subprocess, sys
from dura.base.system.processes.subprocesses import Programs, mark_programs

guard = Programs(os.getpid())
mark_programs()
print(subprocess.Popen(["sleep", "600"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL).pid, flush=True)
os._exit(0)
"""


def run(folder: Path, *command: str | Path, **variables: str) -> str:
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout


def run_as_zipapp(folder: Path, main: str) -> str:
    for package in ("dura", "dura_tui"):
        shutil.copytree(
            SOURCE / package, folder / "all" / package, ignore=shutil.ignore_patterns("__pycache__")
        )
    (folder / "all/shop.py").write_text(SHOP)
    (folder / "all/__main__.py").write_text(f"import dura\nassert 'shop.pyz' in dura.__file__\n{main}")
    zipapp.create_archive(folder / "all", folder / "shop.pyz")
    return run(folder, sys.executable, "shop.pyz")


def test_a_zipapp_creates_a_store_and_runs_tasks_and_commands(tmp_path: Path) -> None:
    printed = run_as_zipapp(tmp_path, "import shop; shop.main()")
    assert "results 2 4" in printed
    assert "alert:" in printed


def test_the_monitor_finds_its_styles_in_a_zipapp(tmp_path: Path) -> None:
    run_as_zipapp(tmp_path, MONITOR)
    for name in ("app", "rest"):
        assert f"shop.pyz/dura_tui/{name}.tcss" in (tmp_path / "styles").read_text()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has guards")
def test_the_guard_of_a_zipapp_ends_the_programs_of_a_dead_process(tmp_path: Path) -> None:
    from dura.base.system.processes.kill_orphans import _is_running

    program = int(run_as_zipapp(tmp_path, ORPHAN))
    wait_until(lambda: not _is_running(program))


def test_a_frozen_program_needs_no_list_of_hidden_imports_or_data(tmp_path: Path) -> None:
    try:
        get_python_library_path()
    except PythonLibraryNotFoundError:
        pytest.skip("PyInstaller needs Python as a shared library")
    (tmp_path / "shop.py").write_text(SHOP)
    # Analysing the other packages of the tests would take minutes.
    unused = packages_distributions().keys() - {"dura", "cronsim", "PyInstaller", *sys.stdlib_module_names}
    options = [f"--exclude-module={name}" for name in unused if name.isidentifier()]
    run(
        tmp_path,
        sys.executable,
        "-m",
        "PyInstaller",
        "shop.py",
        *options,
        PYINSTALLER_CONFIG_DIR=str(tmp_path),
    )
    (tmp_path / "shop.py").unlink()

    printed = run(tmp_path, tmp_path / "dist/shop/shop")
    assert "results 2 4" in printed
    assert "alert:" in printed
    assert "guard False" in printed  # It would start the application again.
    bundle = tmp_path / "dist/shop/_internal"
    assert [
        file for file in SOURCE.glob("dura/**/*.sql") if not (bundle / file.relative_to(SOURCE)).exists()
    ] == []
