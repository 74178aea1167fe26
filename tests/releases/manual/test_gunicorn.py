"""The recipe for gunicorn in the guide to deploying, with the real server."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection

import pytest

from releases.manual.manuals import manuals
from support.processes.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.release, pytest.mark.posix(reason="gunicorn forks")]

PAGE = "docs/howto/deploy.md"
manual = manuals(PAGE)

SHOP = """
import os, time
from pathlib import Path
from dura import Context, Dura

app = Dura(os.environ["SHOP_STORE"])

def note(line):
    with open("ledger", "a") as ledger:
        ledger.write(line + "\\n")

def ship():
    if not Path("shipping").exists():
        Path("pid").write_text(str(os.getpid()))
        Path("pid").rename("shipping")
        time.sleep(600)
    note("shipped")

@app.task
def version() -> str:
    return "first"

@app.task
def order(ctx: Context) -> None:
    ctx.step("charge", note, "charged")
    ctx.step("ship", ship)
"""

WEB = """
import shop

def web(environ, respond):
    respond("200 OK", [])
    if environ["PATH_INFO"] == "/order":
        return [shop.order.spawn().task_id.encode()]
    return [shop.version.spawn().result(timeout=100).encode()]
"""


@pytest.fixture
def recipe(manual):
    return manual.block_with(PAGE, "post_worker_init")


@contextmanager
def gunicorn(folder, store, configuration, options):
    """Yields the master process, and a function that requests a page."""
    for name, text in {"gunicorn.conf.py": configuration, "shop.py": SHOP, "web.py": WEB}.items():
        (folder / name).write_text(text)
    with socket.create_server(("127.0.0.1", 0)) as listener, (folder / "log").open("w") as log:

        def get(page):
            with closing(HTTPConnection(*listener.getsockname(), timeout=120)) as connection:
                connection.request("GET", page)
                return connection.getresponse().read().decode()

        command = f"-m gunicorn -b fd://{listener.fileno()} --timeout 0 --no-control-socket {options} web:web"
        master = subprocess.Popen(
            [sys.executable, *command.split()],
            cwd=folder,
            env={**os.environ, "SHOP_STORE": str(store)},
            pass_fds=[listener.fileno()],
            stderr=log,
            start_new_session=True,
        )
        try:
            yield master, get
        finally:
            with suppress(ProcessLookupError):
                os.killpg(master.pid, signal.SIGKILL)
            master.wait()
            sys.stderr.write((folder / "log").read_text())


@pytest.mark.parametrize("kind", ["sync", "gevent"])
def test_tasks_run_the_new_code_after_a_hup(recipe, tmp_path, ready_file, kind):
    with gunicorn(tmp_path, ready_file, recipe, f"-k {kind}") as (master, get):
        assert get("/version") == "first"
        (tmp_path / "shop.py").write_text(SHOP.replace("first", "second"))
        master.send_signal(signal.SIGHUP)
        wait_until(lambda: "Worker exiting" in (tmp_path / "log").read_text())
        wait_until(lambda: get("/version") == "second")
        master.terminate()
        assert master.wait(120) == 0


@pytest.mark.session
@pytest.mark.parametrize("kind", ["sync", "gevent"])
def test_a_preloaded_server_resumes_the_task_of_a_killed_process(manual, recipe, tmp_path, ready_file, kind):
    configuration = manual.block_with(PAGE, "patch_all") + recipe if kind == "gevent" else recipe
    with gunicorn(tmp_path, ready_file, configuration, f"-k {kind} --preload") as (_, get):
        get("/order")
        wait_until((tmp_path / "shipping").exists)
        os.kill(int((tmp_path / "shipping").read_text()), signal.SIGKILL)
        wait_until(lambda: "shipped" in (tmp_path / "ledger").read_text(), within=240)
        assert (tmp_path / "ledger").read_text().split() == ["charged", "shipped"]
        assert get("/version") == "first"


def test_a_server_that_preloads_before_the_patch_ends_with_advice(recipe, tmp_path, ready_file):
    with gunicorn(tmp_path, ready_file, recipe, "-k gevent --preload") as (master, _):
        assert master.wait(120) != 0
    assert "gunicorn.conf.py" in (tmp_path / "log").read_text()
