"""Hooks around a fork, which Windows does not have."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable


def at_fork(**hooks: Callable[[], object]) -> None:
    """Do what `os.register_at_fork` does, if the system has forks."""
    if sys.platform != "win32":
        os.register_at_fork(**hooks)
