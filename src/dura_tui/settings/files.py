"""Reading and replacing the user's own small files."""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from pathlib import Path


def read_at_most(path: Path, size: int) -> bytes:
    """Read the beginning of a file, without waiting for the writer of a named pipe or for the end of a device."""
    with open(path, "rb", opener=lambda path, flags: os.open(path, flags | os.O_NONBLOCK)) as file:
        return file.read(size) or b""


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file by a new one that only this user can read. Readers see either the old or the new file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor, fresh = tempfile.mkstemp(prefix=f".{path.name}-", dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        os.replace(fresh, path)
    except OSError:
        with suppress(OSError):
            os.unlink(fresh)
        raise
