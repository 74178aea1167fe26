"""Reads, replaces and removes the user's own small files.

Windows cannot replace or remove a file that is open. Another process usually has it open only briefly, to
read it or scan it for viruses, or while exiting. So on Windows these operations are retried a few times.
"""

from __future__ import annotations

import os
import shutil
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from dura.base.system.reading import open_input

_PAUSES: Final = (0.01, 0.05, 0.1, 0.3, 0.5) if sys.platform == "win32" else ()
"""Seconds to sleep before each retry. Only Windows retries."""


def read_at_most(path: Path, size: int) -> bytes:
    """Read up to `size` bytes of a file, without blocking on a named pipe or reading a device endlessly."""
    with open(path, "rb", opener=lambda path, _: open_input(path)) as file:
        return file.read(size) or b""


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file by a new one. Readers see either the old or the new file.

    Only this user can read it; on Windows it has the permissions of its folder.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    # On Windows, `tempfile.mkstemp` tries billions of names in a folder that may not be written.
    fresh = path.with_name(f".{path.name}-{os.urandom(8).hex()}")
    try:
        with open(fresh, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        _replace(fresh, path)
    except OSError:
        with suppress(OSError):
            os.unlink(fresh)
        raise


def remove_folder(path: Path) -> None:
    """Remove a folder with all that it holds, as far as that is possible."""
    shutil.rmtree(path, ignore_errors=True)
    for pause in _PAUSES:
        if os.path.exists(path):
            time.sleep(pause)
            shutil.rmtree(path, ignore_errors=True)


def _replace(fresh: Path, path: Path) -> None:
    for pause in _PAUSES:
        with suppress(PermissionError):
            return os.replace(fresh, path)
        time.sleep(pause)
    return os.replace(fresh, path)
