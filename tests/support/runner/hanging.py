"""Ends the process of a test that hangs, after printing the stacks of its threads. The suite then fails.

pytest's own `faulthandler_timeout` has one limit for all tests, and stops watching when a test fails. But a failed test
often hangs in its teardown, where it waits for a thread.
"""

import faulthandler
import os
import sys

import pytest


class Hanging:
    """A pytest plugin. The limit holds for a test with its set-up, and again for its teardown."""

    def __init__(self, config):
        self._seconds = config.getoption("--hung-after")
        self._stderr = os.dup(sys.__stderr__.fileno())  # While a test runs, descriptor 2 is captured.

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        seconds = self._seconds or (120 if item.get_closest_marker("core") else 1800)
        faulthandler.dump_traceback_later(seconds, exit=True, file=self._stderr)

    pytest_runtest_teardown = pytest_runtest_setup

    def pytest_runtest_logfinish(self):
        faulthandler.cancel_dump_traceback_later()

    def pytest_unconfigure(self):
        faulthandler.cancel_dump_traceback_later()
        os.close(self._stderr)
