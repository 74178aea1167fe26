"""The user who runs this process."""

from __future__ import annotations

import getpass
import os
import sys


def user_name() -> str:
    """Return the user's name, or a stand-in if the system does not tell it."""
    try:
        return getpass.getuser()
    except (KeyError, OSError, ImportError):  # Without USERNAME, Python before 3.13 imports `pwd` on Windows.
        if sys.platform == "win32":
            return "unknown"
        return f"uid{os.getuid()}"
