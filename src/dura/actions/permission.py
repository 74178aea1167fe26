"""Checks in advance whether the current user may write to a store."""

from __future__ import annotations

import os

from dura.base.address import is_server
from dura.base.system.files import is_mounted_read_only
from dura.records import StoreServer


def write_objection(path: str, server: StoreServer | None = None) -> str | None:
    """Return a message that says why this user cannot write the store, or None if they can or it has no file.

    SQLite writes the file, its `-wal` and its `-shm`, and creates the last two in the same folder if they are
    missing. The check uses `os.access` and opens nothing. For PostgreSQL, it relies on `server`, which comes
    from a monitor's snapshot, and returns None without it.
    """
    if is_server(path):
        if server is None or server.may_write:
            return None
        return "this database user is read-only (connect as a user with write permission)"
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
    if is_mounted_read_only(file):
        return f"{path} is not writable: its file system is mounted read-only."
    return f"{path} is not writable by this user. Give the user write permission for {' and '.join(missing)}."


def _may(path: str, mode: int) -> bool:
    return os.access(path, mode, effective_ids=os.access in os.supports_effective_ids)
