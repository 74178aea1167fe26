"""`dura worker` as the first process of a PID namespace, as in a container without an init process."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

NAMESPACE = ("unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc")

SHOP = """
import os, subprocess, time
from dura import Dura

app = Dura("shop.db")

@app.task
def pack():
    orphan = int(subprocess.check_output("sleep 0 & echo $!", shell=True))
    while os.path.exists(f"/proc/{orphan}"):
        time.sleep(0.01)
    print("exit code", subprocess.call("exit 3", shell=True), flush=True)
    while not os.path.exists("go"):
        time.sleep(0.01)

pack.spawn()
"""


@pytest.fixture
def container(start, tmp_path):
    if shutil.which("unshare") is None or subprocess.run([*NAMESPACE, "true"], check=False).returncode:
        pytest.skip("this machine allows no PID namespace")

    def start_one(code, **options):
        (tmp_path / "shop.py").write_text(code)
        return start("-m", "dura", "worker", "shop:app", "--grace=10m", within=NAMESPACE, **options)

    return start_one


def first_process(program):
    return int(Path(f"/proc/{program.process.pid}/task/{program.process.pid}/children").read_text())


def test_sigterm_ends_it_while_it_imports(container):
    program = container("import time; print('importing', flush=True); time.sleep(600)")
    program.wait_for("importing")
    os.kill(first_process(program), signal.SIGTERM)
    assert program.end() == 128 + signal.SIGTERM


@pytest.mark.parametrize("by_terminal", [False, True])
def test_orphans_are_reaped_and_one_signal_drains(container, tmp_path, by_terminal):
    ours, theirs = os.openpty()
    logs = "import logging; logging.basicConfig(level=logging.INFO)"
    program = container(logs + SHOP, terminal=os.ttyname(theirs) if by_terminal else os.devnull)
    program.wait_for("exit code 3")
    if by_terminal:
        os.write(ours, b"\x03")
    else:
        program.signal_all(signal.SIGTERM)
    program.wait_for("shutting down, ")
    (tmp_path / "go").touch()
    assert program.end() == 0, program.log
    os.close(ours)
    os.close(theirs)
