"""The memory of a process."""

import os
import subprocess
from contextlib import suppress
from pathlib import Path


def resident_bytes(pid: int) -> int:
    """Its size now; `getrusage` knows only the peak."""
    with suppress(FileNotFoundError):
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return 1024 * int(subprocess.check_output(["ps", "-o", "rss=", "-p", str(pid)]))
