"""The resource tracker of a killed process may remove its shared memory, but does not live on."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from dura.system.programs import Programs
from workers.program import exists

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux marks programs")

PROGRAM = """
import os, signal, sys
from multiprocessing import resource_tracker, shared_memory
from dura.system.programs import end_own_programs, mark_programs

mark_programs()
memory, tracker = shared_memory.SharedMemory(create=True, size=1), resource_tracker._resource_tracker._pid
end_own_programs()
if os.fork() == 0:  # It keeps the tracker waiting, as the workers of joblib do.
    signal.pause()
print(memory.name, tracker, flush=True)
signal.pause()
"""


@pytest.mark.parametrize("hangs", [False, True])
def test_a_resource_tracker_ends_after_the_other_programs(hangs, monkeypatch):
    monkeypatch.setattr("dura.system.marked_programs._CLEAN_SECONDS", 0.0 if hangs else 60.0)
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
