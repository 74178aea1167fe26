"""The descriptors of the process that runs the tests."""

import gc
import os
from contextlib import suppress

import pytest

_MOST_NEW = 100


class OpenFiles:
    """A pytest plugin, which keeps the applications that tests have dropped from using up the descriptors.

    An application closes its store when it is collected, and `conftest.py` makes collections rare. An
    ordinary user may have only 1,024 open files on Linux, and 256 on macOS.
    """

    def __init__(self):
        self._fewest = 0

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self):
        self._fewest = min(self._fewest, count := _count())
        if count > self._fewest + _MOST_NEW:
            gc.collect()
            self._fewest = _count()


def open_files(folder):
    """Yield the file of each descriptor that this process has in a folder. It needs Linux."""
    for number in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            if (file := os.readlink(f"/proc/self/fd/{number}")).startswith(f"{folder}/"):
                yield file


def _count():
    try:
        return len(os.listdir("/dev/fd"))
    except OSError:  # Windows has neither this folder nor such a low limit.
        return 0
