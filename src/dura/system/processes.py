"""Whether a process of this machine is there."""

from __future__ import annotations

import os
import sys
from pathlib import Path


def process_presence(host: str, pid: int) -> str:
    """Return `alive` or `gone`; `unknown` for a process of another machine."""
    import socket  # It takes long to load, and a spawn does not need it.

    return local_presence(pid) if host == socket.gethostname() else "unknown"


def local_presence(pid: int) -> str:
    """Return `alive` or `gone`; `unknown` for a number that no process can have."""
    if pid <= 0:
        return "unknown"
    if sys.platform == "win32":
        # There, `os.kill(pid, 0)` would send Ctrl-C.
        from dura.system.windows import process_presence

        return process_presence(pid)
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return "gone"
    except PermissionError:
        return "alive"
    except OverflowError:
        return "unknown"
    return "gone" if _is_zombie(pid) else "alive"


def command_of(pid: int) -> str:
    """The name of a process's program, without the arguments, which may be secrets; empty if it is not known."""
    try:
        return Path(f"/proc/{pid}/comm").read_text("utf-8", "replace").strip()
    except OSError:
        return ""


def _is_zombie(pid: int) -> bool:
    """Return whether the process has ended but its parent has not read its exit code."""
    if sys.platform == "darwin":
        # There, `kill` finds a zombie, and `getpgid` does not.
        try:
            os.getpgid(pid)
        except OSError as error:
            return isinstance(error, ProcessLookupError)
        return False
    try:
        status = Path(f"/proc/{pid}/stat").read_text("utf-8", "replace")
    except OSError:
        return False
    # The state follows the command's name, which is in parentheses and may hold anything.
    return status.rpartition(")")[2].split()[:1] == ["Z"]
