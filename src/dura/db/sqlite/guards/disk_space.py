"""Finds out whether the disk of a file is nearly full."""

import os
from typing import Final

from dura.base.system.files.files import is_mounted_read_only, room
from dura.errors import raised_by_dura
from dura.records.monitor.store_file import LowDisk

_LOW_BYTES: Final = 2_000_000_000
_LOW_SHARE: Final = 0.05
"""A disk is nearly full if its free space is below both limits. The limit in bytes prevents false alarms on
large disks, and the share prevents them on small disks."""


def low_disk(path: str) -> LowDisk | None:
    """Return the space on the file's disk if it is nearly full. A read-only disk cannot fill up."""
    folder = os.path.dirname(os.path.realpath(path))
    try:
        free, size = room(folder)
        is_low = free < min(_LOW_BYTES, _LOW_SHARE * size) and not is_mounted_read_only(folder)
    except raised_by_dura(OSError):
        return None
    return LowDisk(free=free, size=size) if is_low else None
