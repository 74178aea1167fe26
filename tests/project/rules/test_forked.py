"""A forked program does what the same program does in a new interpreter."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import dura
from support.processes import forked
from support.processes.waiting import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="programs are forked only on Linux")

REPORT = """
import atexit, os, sys, threading
print(__name__, sys.argv[1:], sys.path[:2], os.getcwd(), os.environ.get("COLOUR"), os.environ.get("HOME"), input())
print(sorted(os.listdir("/proc/self/fd")), os.getsid(0) == os.getpid(), file=sys.stderr)
atexit.register(print, "exit handler")
threading.Thread(target=lambda: (threading.main_thread().join(), print("thread"))).start()
sys.exit(3)
"""


@pytest.mark.parametrize(
    "command", [["report.py"], ["-u", "-m", "report"], ["-B", "-c", REPORT]], ids=range(3)
)
def test_a_program_sees_and_prints_the_same(command, tmp_path):
    (tmp_path / "report.py").write_text(REPORT)
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    options |= {"cwd": tmp_path, "env": {"COLOUR": "red", "PYTHONPATH": "/more"}, "start_new_session": True}
    results = []
    for start in (forked.Popen, subprocess.Popen):
        with start([sys.executable, *command, "a b", tmp_path], **options) as process:
            results.append((process.communicate("typed\n", timeout=60), process.returncode))
    assert results[0] == results[1]
    assert results[0][0][0].endswith("red None typed\nthread\nexit handler\n")


@pytest.mark.parametrize("number", ["SIGKILL", "SIGTERM", "SIGINT"])
def test_a_signal_ends_it(number):
    program = [sys.executable, "-u", "-c", "import time\nprint()\nwhile True: time.sleep(0.01)"]
    with forked.Popen(program, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0)
        process.send_signal(getattr(signal, number))
        assert process.wait(60) == -getattr(signal, number)


def test_an_exception_is_printed_and_fails_it():
    done = forked.run([sys.executable, "-c", "1 / 0"], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr.splitlines()[-1]) == (1, "ZeroDivisionError: division by zero")


def test_it_has_the_dura_that_the_tests_have_imported(tmp_path):
    shutil.copytree(Path(dura.__file__).parent, tmp_path / "dura")
    program = (
        "import sys; from support.processes import forked\n"
        "forked.run([sys.executable, '-c', 'import dura; print(dura.__file__)'], timeout=60)"
    )
    variables = os.environ | {"PYTHONPATH": f"{tmp_path}{os.pathsep}{Path(__file__).parents[2]}"}
    printed = subprocess.check_output([sys.executable, "-c", program], env=variables, text=True, timeout=120)
    assert Path(printed.strip()) == tmp_path / "dura/__init__.py"


def test_it_does_not_outlive_a_process_of_pytest_that_is_killed():
    program = (
        "import os, subprocess, sys; from support.processes import forked\n"
        "sleeping = [sys.executable, '-c', 'import time; time.sleep(600)']\n"
        "process = forked.Popen(sleeping, stdout=subprocess.DEVNULL)\n"
        "print(process.pid, flush=True); os.kill(os.getpid(), 9)"
    )
    done = forked.run(
        [sys.executable, "-c", program], cwd=Path(__file__).parents[2], stdout=subprocess.PIPE, timeout=60
    )
    wait_until(lambda: not os.path.exists(f"/proc/{int(done.stdout)}"))
