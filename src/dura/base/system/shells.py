"""Which shell will read the commands that dura suggests."""

from __future__ import annotations

import os
import sys


def is_windows_shell() -> bool:
    """Whether the user's shell is cmd.exe or PowerShell. Git Bash and MSYS2 are recognized by `MSYSTEM`."""
    return sys.platform == "win32" and not os.environ.get("MSYSTEM")
