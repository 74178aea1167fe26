"""Waiting for facts, and for the programs that tests start."""

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

OWN_CONSOLE: dict[str, Any] = (
    {"creationflags": subprocess.CREATE_NO_WINDOW} if sys.platform == "win32" else {"start_new_session": True}
)
"""Arguments of `Popen` for a program that `press_ctrl_c` can reach."""

KILLED = 1 if sys.platform == "win32" else -signal.SIGKILL
"""The `returncode` after `Popen.kill()`."""

INTERRUPTED = 0xC000013A if sys.platform == "win32" else -signal.SIGINT
"""The `returncode` of a Python program that has not caught Ctrl-C."""

_CTRL_C = """
import ctypes, sys
kernel = ctypes.windll.kernel32
kernel.FreeConsole()
sys.exit(not (
    kernel.AttachConsole(int(sys.argv[1])) and kernel.SetConsoleCtrlHandler(None, True) and kernel.GenerateConsoleCtrlEvent(0, 0)
))
"""


def wait_until(condition: Callable[[], object], *, within: float = 60.0) -> None:
    """Wait for a fact, not for a time; give up with an error."""
    deadline = time.monotonic() + within
    while True:
        before = time.thread_time()
        if condition():
            return
        assert time.monotonic() < deadline, f"the condition did not come true in time\n{_other_threads()}"
        # A costly condition, such as a snapshot, must leave the processor to what it waits for.
        time.sleep(min(max(0.01, 10 * (time.thread_time() - before)), 0.1))


def _other_threads() -> str:
    """Say where the other threads are, since one of them may hang."""
    frames = sys._current_frames()
    return "".join(
        f"{thread.name}:\n{''.join(traceback.format_stack(frames[thread.ident], limit=4))}"
        for thread in threading.enumerate()
        if thread is not threading.current_thread() and thread.ident in frames
    )


def with_own_disks(program: Path, folder: Path, *, within: float) -> str:
    """Run a program that mounts disks in the folder, for `within` seconds at most. Returns what it prints."""
    if shutil.which("unshare") is None or subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("a disk of our own takes a mount namespace, which this system does not grant")
    done = subprocess.run(
        ["unshare", "-rm", sys.executable, str(program), str(folder)],
        check=False, capture_output=True, text=True, timeout=within,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout


def can_be_told_to_end(pid: int) -> bool:
    """Whether a program catches SIGTERM, as one does whose pool runs: one that has just been started would die of it."""
    if sys.platform == "win32":
        from dura.base.system.win32 import request_stop

        return request_stop(pid, times=0)
    with suppress(OSError):
        status = Path(f"/proc/{pid}/status").read_text()
        caught = int(status.partition("SigCgt:")[2].split()[0], 16)
        return bool(caught & 1 << signal.SIGTERM - 1)
    return False


def ask_to_stop(pid: int) -> None:
    """Send a program SIGTERM. On Windows, ask its pool to stop as the reloader does; without a pool, it ends as it would of SIGTERM."""
    if sys.platform == "win32":
        from dura.base.system.win32 import request_stop

        if request_stop(pid):
            return
    with suppress(OSError):  # It has ended.
        os.kill(pid, signal.SIGTERM)


def press_ctrl_c(pid: int) -> None:
    """Interrupt a program that was started with `OWN_CONSOLE`, and all its processes, as a terminal does."""
    if sys.platform == "win32":
        subprocess.run([sys.executable, "-I", "-S", "-c", _CTRL_C, str(pid)], check=True, timeout=60)
    else:
        os.killpg(pid, signal.SIGINT)


def kill(pid: int) -> None:
    """Kill a process that has no `Popen` here."""
    if sys.platform == "win32":
        import _winapi  # `os.kill` would take the exit code for Ctrl-Break.

        process = _winapi.OpenProcess(_winapi.PROCESS_ALL_ACCESS, False, pid)
        try:
            _winapi.TerminateProcess(process, KILLED)
        finally:
            _winapi.CloseHandle(process)
    else:
        os.kill(pid, signal.SIGKILL)
