"""Processes that `multiprocessing` has spawned, and their pipes."""

import os
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from multiprocessing import connection, resource_tracker
from typing import Final

from dura.base.system.processes.signals import STOP_SIGNALS, block_signals, restore_mask

if sys.platform == "win32":
    from multiprocessing.connection import PipeConnection as Connection
else:
    from multiprocessing.connection import Connection

__all__ = ["Connection", "describe_end", "may_be_child_of", "starting_child", "wait_for_messages"]

_MAX_PIPES: Final = 60
"""Maximum number of pipes in one wait on Windows: its limit, less the handles that Python needs itself."""

_CROWDED_SECONDS: Final = 0.02
"""Maximum seconds for one wait on Windows when there are too many pipes to watch them all."""

_FIRST_FAULT: Final = 0x8000_0000
"""Exit codes from this value up are Windows status codes, which are usually written in hexadecimal."""


@contextmanager
def starting_child() -> Iterator[None]:
    """Block the stop signals, so that a child started in the block gets none until it unblocks them.

    This has no effect on Windows.
    """
    # `ensure_running` is undocumented, so check that it exists.
    if sys.platform != "win32" and hasattr(resource_tracker, "ensure_running"):
        # Start the tracker now, because starting it later would unblock the signals.
        resource_tracker.ensure_running()
    before = block_signals(STOP_SIGNALS)
    try:
        yield
    finally:
        restore_mask(before)


def wait_for_messages(pipes: Sequence[Connection], seconds: float) -> None:
    """Wait up to `seconds` until one of the pipes is readable. This may return earlier."""
    if sys.platform == "win32":
        if not pipes:
            time.sleep(seconds)  # On Windows, `wait` returns at once for an empty list.
        elif len(pipes) > _MAX_PIPES:
            pipes, seconds = pipes[:_MAX_PIPES], min(seconds, _CROWDED_SECONDS)
    with suppress(InterruptedError):  # Windows raises this on Ctrl-C, whatever the signal handler does.
        connection.wait(pipes, seconds)


def may_be_child_of(parent: int) -> bool:
    """Return False if the process `parent`, which started this one, is known to have ended.

    Always True on Windows, which does not tell. There, a closed pipe is enough evidence, because no fork can
    keep the parent's end of the pipe open.
    """
    return sys.platform == "win32" or os.getppid() == parent


def describe_end(code: int) -> str:
    """Return a phrase that says how a process with this `exitcode` ended, such as "was ended by SIGKILL"."""
    if code >= 0:
        return f"has ended with exit code {f'0x{code:X}' if code >= _FIRST_FAULT else code}"
    if sys.platform == "win32":
        return "was killed"
    try:
        return f"was ended by {signal.Signals(-code).name}"
    except ValueError:
        return f"was ended by signal {-code}"
