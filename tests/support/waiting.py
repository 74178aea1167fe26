"""Waiting for facts, and for the programs that tests start."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest


def wait_until(condition: Callable[[], object], *, within: float = 60.0) -> None:
    """Wait for a fact, not for a time; give up with an error."""
    deadline = time.monotonic() + within
    while True:
        before = time.thread_time()
        if condition():
            return
        assert time.monotonic() < deadline, "the condition did not come true in time"
        # A costly condition, such as a snapshot, must leave the processor to what it waits for.
        time.sleep(min(max(0.01, 10 * (time.thread_time() - before)), 0.1))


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
    with suppress(OSError):
        status = Path(f"/proc/{pid}/status").read_text()
        caught = int(status.partition("SigCgt:")[2].split()[0], 16)
        return bool(caught & 1 << signal.SIGTERM - 1)
    return False
