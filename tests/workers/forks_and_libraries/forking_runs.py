"""Runs a case of `forking.py` in a process of its own."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from support.stores.stores import Address

PROGRAM = Path(__file__).with_name("forking.py")


def run(what: str, path: Address) -> str:
    """What the program says; it must end well. None of its processes is left, whatever has happened."""
    program = subprocess.Popen(
        [sys.executable, str(PROGRAM), what, str(path)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    try:
        said, errors = program.communicate(timeout=60)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(program.pid, signal.SIGKILL)
        program.communicate(timeout=60)
    assert program.returncode == 0, errors
    return said
