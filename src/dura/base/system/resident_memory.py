"""Measures the resident memory of another process, which works even while one of its threads holds the GIL."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

CHECK_SECONDS: Final = 0.1 if sys.platform in ("linux", "win32") else 1.0
"""Minimum seconds between two measurements. It is longer on systems where each one has to run `ps`."""

_PS_SECONDS: Final = 5.0


def resident_bytes(pid: int) -> int | None:
    """Return how much memory a process occupies, without that of its children; None if that cannot be found out.

    Mapped files and shared memory are left out, except on macOS, whose `ps` does not tell them apart.
    """
    if sys.platform == "win32":
        from dura.base.system.windows_jobs import working_set

        return working_set(pid)
    with suppress(OSError, ValueError, IndexError, subprocess.SubprocessError):
        if sys.platform == "linux":
            resident, shared = map(int, Path(f"/proc/{pid}/statm").read_bytes().split()[1:3])
            return (resident - shared) * os.sysconf("SC_PAGE_SIZE")
        return 1024 * int(
            subprocess.check_output(["/bin/ps", "-o", "rss=", "-p", str(pid)], timeout=_PS_SECONDS)
        )
    return None
