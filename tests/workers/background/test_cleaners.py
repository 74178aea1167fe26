"""The resource tracker of a killed process may remove its shared memory, but does not live on."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from dura.base.system.processes.subprocesses import Programs
from workers.handlers.program import exists

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux marks programs")

PROGRAM = """
import os, signal, sys
from multiprocessing import resource_tracker, shared_memory
from dura.base.system.processes import kill_orphans as marked_programs
from dura.base.system.processes.subprocesses import end_own_programs, mark_programs

# Linux shows no command line while it loads a program. Here the tracker seems to load for at least three looks.
looks, command_line = iter(range(3)), marked_programs._command_line
marked_programs._command_line = lambda pid: command_line(pid) if next(looks, None) is None else b""
marked_programs._START_SECONDS = marked_programs._END_SECONDS = 60.0
mark_programs()
memory, tracker = shared_memory.SharedMemory(create=True, size=1), resource_tracker._resource_tracker._pid
end_own_programs()
if os.fork() == 0:  # It keeps the tracker waiting, as the workers of joblib do.
    signal.pause()
print(memory.name, tracker, flush=True)
signal.pause()
"""

WITH_A_SLEEPER = """
import subprocess
from dura.base.system.processes.subprocesses import mark_programs

mark_programs()
print(subprocess.Popen(["sleep", "600"]).pid)
"""


@pytest.mark.parametrize("hangs", [False, True])
def test_a_resource_tracker_ends_after_the_other_programs(hangs, monkeypatch):
    monkeypatch.setattr("dura.base.system.processes.kill_orphans._CLEAN_SECONDS", 0.0 if hangs else 60.0)
    with subprocess.Popen([sys.executable, "-c", PROGRAM], stdout=subprocess.PIPE, text=True) as process:
        programs = Programs(process.pid)
        name, tracker = process.stdout.readline().split()
        if hangs:
            os.kill(int(tracker), signal.SIGSTOP)
        process.kill()
    programs.end()
    is_left = (memory := Path("/dev/shm", name)).exists()
    memory.unlink(missing_ok=True)
    assert (is_left, exists(int(tracker))) == (hangs, False)


def test_a_program_that_never_shows_a_command_line_is_killed_too(monkeypatch):
    monkeypatch.setattr("dura.base.system.processes.kill_orphans._command_line", lambda pid: b"")
    monkeypatch.setattr("dura.base.system.processes.kill_orphans._START_SECONDS", 0.05)
    monkeypatch.setattr("dura.base.system.processes.kill_orphans._END_SECONDS", 60.0)
    with subprocess.Popen(
        [sys.executable, "-c", WITH_A_SLEEPER], stdout=subprocess.PIPE, text=True
    ) as process:
        programs = Programs(process.pid)
        sleeper = int(process.stdout.readline())
    assert (programs.end(), exists(sleeper)) == (1, False)
