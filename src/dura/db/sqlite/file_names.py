"""Checks and names the files of a store, without opening them."""

import os
import stat
from typing import Final

from dura.errors import NotADuraStore, StoreError, raised_by_dura

STORE_MODE: Final = 0o660
"""The most that a new store or backup allows by default. It holds arguments and results in plain text."""


def upgrade_lock_file(path: str) -> str:
    """Return the file that exists beside a store while a program upgrades it; see `upgrade_lock`."""
    return f"{os.path.realpath(path)}-dura-upgrade"


def require_file(found: os.stat_result, path: str) -> None:
    """Refuse a folder, a pipe or a device, on which SQLite might block forever.

    Raises:
        NotADuraStore: The path is not a regular file.
    """
    if not stat.S_ISREG(found.st_mode):
        what = "a folder" if stat.S_ISDIR(found.st_mode) else "not a regular file"
        raise NotADuraStore(
            f"{path} is not a dura store: it is {what}. Pass the path of the store's file.", path=path
        )


def status(file: str, path: str) -> os.stat_result | None:
    """Return `os.stat(file)`, or None if the file does not exist.

    `path` is the store's path as the caller gave it, for the error message.

    Raises:
        StoreError: The folder may not be searched.
    """
    try:
        return os.stat(file)
    except FileNotFoundError, NotADirectoryError:
        return None
    except raised_by_dura(OSError) as error:
        raise StoreError(
            f"{path}: the file cannot be examined ({error.strerror}). Check the path, and this user's "
            "permission for its folder.",
            path=path,
        ) from error
