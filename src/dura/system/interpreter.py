"""Whether dura knows the internals of this Python, which any release may change."""

from __future__ import annotations

import sys
from typing import Final

_NEWEST: Final = (3, 15)
"""Raise it to support a new version, and run the tests of all callers of `is_known_python` there."""


def is_known_python() -> bool:
    """Whether conclusions from its bytecode, and from the way in which it exits, can be trusted."""
    return sys.implementation.name == "cpython" and sys.version_info[:2] <= _NEWEST
