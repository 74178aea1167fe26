"""How much memory a process may use, and how much it does use, even while one of its threads holds the GIL."""

import os
import sys
from contextlib import suppress
from typing import Final
lazy import subprocess

from dura.errors import raised_by_dura

_CONTAINER_LIMITS: Final = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")


if sys.platform == "win32":
    import ctypes
    from ctypes import wintypes

    from dura.base.system.win32 import function, working_set

    class _MemoryStatus(ctypes.Structure):
        """`MEMORYSTATUSEX`."""

        _fields_ = (  # type: ignore[mutable-override]
            ("length", wintypes.DWORD),
            ("load", wintypes.DWORD),
            ("physical", ctypes.c_uint64),
            ("free_and_paged", ctypes.c_uint64 * 3),
            ("addressable", ctypes.c_uint64),
            ("free_addresses", ctypes.c_uint64 * 2),
        )

    def _limits() -> list[int]:
        """Return the machine's physical memory and this process's limits, in bytes. Below 1 means no limit."""
        status = _MemoryStatus(length=ctypes.sizeof(_MemoryStatus))
        if not function("GlobalMemoryStatusEx", wintypes.BOOL, wintypes.LPVOID)(ctypes.byref(status)):
            raise ctypes.WinError(ctypes.get_last_error())
        return [status.physical, status.addressable]

else:
    import resource

    def _limits() -> list[int]:
        """Return the machine's physical memory and this process's limits, in bytes. Below 1 means no limit."""
        own = [resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA)]
        return [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *own]


CHECK_SECONDS: Final = 0.1 if sys.platform in ("linux", "win32") else 1.0
"""Minimum seconds between two measurements. It is longer on systems where each one has to run `ps`."""

_PS_SECONDS: Final = 5.0


def usable_memory() -> int:
    """Return the machine's memory in bytes, or the limit of the container or process if that is lower."""
    limits = [*_limits(), *map(_limit_in, _CONTAINER_LIMITS)]
    return min(limit for limit in limits if limit > 0)


def _limit_in(path: str) -> int:
    """Return the memory limit in a cgroup file in bytes, or 0 if the file is missing or says "max"."""
    try:
        with open(path, "rb") as file:
            return int(file.read())
    except raised_by_dura(OSError, ValueError):
        return 0


def resident_bytes(pid: int) -> int | None:
    """Return how much memory a process occupies, without that of its children; None if that cannot be found out.

    Mapped files and shared memory are left out, except on macOS, whose `ps` does not tell them apart.
    """
    if sys.platform == "win32":
        return working_set(pid)
    with suppress(OSError, ValueError, IndexError, subprocess.SubprocessError):
        if sys.platform == "linux":
            with open(f"/proc/{pid}/statm", "rb") as file:
                resident, shared = map(int, file.read().split()[1:3])
            return (resident - shared) * os.sysconf("SC_PAGE_SIZE")
        return 1024 * int(
            subprocess.check_output(["/bin/ps", "-o", "rss=", "-p", str(pid)], timeout=_PS_SECONDS)
        )
    return None
