"""Distinguishes the application's code from dura and libraries, so that messages can cite the user's line."""

from __future__ import annotations

import os
import re
import sysconfig
from collections.abc import Callable
from inspect import unwrap
from pathlib import Path
from types import FrameType
from typing import Any, Final

_LIBRARIES: Final = (
    "<",
    # Find dura's folder through `co_filename`, which unlike `__file__` is relative in a frozen program.
    os.path.normcase(f"{Path((lambda: None).__code__.co_filename).parents[2]}{os.sep}"),
    *(os.path.normcase(sysconfig.get_path(each)) for each in ("stdlib", "purelib", "platlib")),
)

_INSTALLED: Final = re.compile(r".*[\\/](?:site|dist)-packages[\\/][^\\/]+")
"""Matches the folder of an installed package, even outside Python's own folders, as under `uv run --with`."""


def is_library(file: str, own_file: str = "") -> bool:
    """Whether a source file belongs to dura, to Python or to an installed package.

    An installed package that contains `own_file` counts as the application, unless it is installed in
    Python's own folders.
    """
    file = os.path.normcase(file)
    if file.startswith(_LIBRARIES):
        return True
    if "-packages" not in file or (package := _INSTALLED.match(file)) is None:
        return False
    own = _INSTALLED.match(os.path.normcase(own_file))
    return own is None or own[0] != package[0]


class OwnCode:
    """Recognises the stack frames of the application that defines a task, even if it is an installed package."""

    def __init__(self, function: Callable[..., Any]) -> None:
        function = unwrap(function)
        self.code = getattr(function, "__code__", None)
        self._file = getattr(self.code, "co_filename", None)
        package = str(getattr(function, "__module__", "")).partition(".")[0]
        self._package = None if package in ("dura", "functools") else package

    def has(self, frame: FrameType) -> bool:
        """Whether a frame executes the application's code."""
        file = frame.f_code.co_filename
        if file == self._file or not is_library(file):
            return True
        return str(frame.f_globals.get("__name__")).partition(".")[0] == self._package
