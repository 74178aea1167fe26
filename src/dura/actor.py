"""The default actor of operators' actions."""

from __future__ import annotations

import getpass
import os
import socket


def present_actor() -> str:
    """Return `user@host` of this terminal, with the client's address if it is an SSH session."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = f"uid{os.getuid()}"
    client = (os.environ.get("SSH_CONNECTION") or os.environ.get("SSH_CLIENT") or "").split()
    return f"{user}@{socket.gethostname()}" + (f" (ssh from {client[0]})" if client else "")
