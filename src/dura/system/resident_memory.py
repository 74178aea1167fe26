"""The resident memory of a process, as another one sees it. That also works while a thread holds the interpreter lock."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

CHECK_SECONDS: Final = 0.1 if sys.platform in ("linux", "win32") else 1.0
"""How long to wait at least between two measurements. Elsewhere, each one starts a program."""

_PS_SECONDS: Final = 5.0


def resident_bytes(pid: int) -> int | None:
    """Return how much memory a process occupies, without that of its children; None if that cannot be found out.

    Mapped files and shared memory are left out, except on macOS, whose `ps` does not tell them apart.
    """
    if sys.platform == "win32":
        from dura.system.windows_jobs import working_set

        return working_set(pid)
    with suppress(OSError, ValueError, IndexError, subprocess.SubprocessError):
        if sys.platform == "linux":
            resident, shared = map(int, Path(f"/proc/{pid}/statm").read_bytes().split()[1:3])
            return (resident - shared) * os.sysconf("SC_PAGE_SIZE")
        return 1024 * int(
            subprocess.check_output(["/bin/ps", "-o", "rss=", "-p", str(pid)], timeout=_PS_SECONDS)
        )
    return None
