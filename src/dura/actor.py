"""The default actor of operators' actions, and whether this user may write the store."""

from __future__ import annotations

import getpass
import os
import socket

from dura.address import is_server


def present_actor() -> str:
    """Return `user@host` of this terminal, with the client's address if it is an SSH session."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = f"uid{os.getuid()}"
    client = (os.environ.get("SSH_CONNECTION") or os.environ.get("SSH_CLIENT") or "").split()
    return f"{user}@{socket.gethostname()}" + (f" (ssh from {client[0]})" if client else "")


def write_objection(path: str) -> str | None:
    """Return why this user cannot write the store; None if they can, or if there is no file.

    SQLite writes the file, its `-wal` and its `-shm`, and creates the last two in the same folder if they are missing. This asks
    the kernel for permission and opens nothing.
    """
    if is_server(path):
        return None
    file = os.path.realpath(path)
    folder = os.path.dirname(file)
    if not os.path.exists(file):
        return None
    beside = [name for name in (f"{file}-wal", f"{file}-shm") if os.path.exists(name)]
    missing = [name for name in (file, *beside) if not _may(name, os.W_OK)]
    if len(beside) < 2 and not _may(folder, os.W_OK | os.X_OK):
        missing.append(f"the folder {folder}, where SQLite keeps the file's -wal and -shm")
    if not missing:
        return None
    if os.statvfs(file).f_flag & os.ST_RDONLY:
        return f"{path} may not be written: its file system is mounted read-only."
    return f"{path} may not be written by this user. Give them write permission for {' and '.join(missing)}."


def _may(path: str, mode: int) -> bool:
    return os.access(path, mode, effective_ids=os.access in os.supports_effective_ids)
