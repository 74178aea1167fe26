"""The user who runs this process: their name, their name in the audit log, and their shell."""

from __future__ import annotations

import os
import sys


def user_name() -> str:
    """Return the user's name, or a stand-in if the system does not tell it."""
    import getpass  # Imported late to keep spawning fast.

    try:
        return getpass.getuser()
    except (KeyError, OSError, ImportError):  # Without USERNAME, Python before 3.13 imports `pwd` on Windows.
        if sys.platform == "win32":
            return "unknown"
        return f"uid{os.getuid()}"


def present_actor() -> str:
    """Return `user@host` of this terminal, with the client's address if it is an SSH session."""
    import socket  # Imported late to keep spawning fast.

    client = (os.environ.get("SSH_CONNECTION") or os.environ.get("SSH_CLIENT") or "").split()
    return f"{user_name()}@{socket.gethostname()}" + (f" (ssh from {client[0]})" if client else "")


def is_windows_shell() -> bool:
    """Whether the user's shell is cmd.exe or PowerShell. Git Bash and MSYS2 are recognized by `MSYSTEM`."""
    return sys.platform == "win32" and not os.environ.get("MSYSTEM")
