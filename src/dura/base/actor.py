"""Names the person at this terminal, who by default appears in the audit log as the actor of an action."""

from __future__ import annotations

import os
import socket

from dura.base.system.users import user_name


def present_actor() -> str:
    """Return `user@host` of this terminal, with the client's address if it is an SSH session."""
    client = (os.environ.get("SSH_CONNECTION") or os.environ.get("SSH_CLIENT") or "").split()
    return f"{user_name()}@{socket.gethostname()}" + (f" (ssh from {client[0]})" if client else "")
