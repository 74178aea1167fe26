"""Says what to install if a program, or a dependency group of pyproject.toml, is missing.

A test that lacks one is skipped. With `DURA_TEST_NEEDS=required`, which CI sets, it fails.
pytest loads this plugin before the others, so it imports only pytest and the standard library.
"""

import os
import shutil
from importlib.util import find_spec
from typing import Final

import pytest

_NEEDED_TO_START: Final = ("xdist", "pytest_asyncio", "anyio", "hypothesis", "dura")


def require_group(group: str, *modules: str) -> None:
    if message := _missing(group, *modules):
        _give_up(message)


def require_programs(*programs: str, advice: str) -> None:
    if names := ", ".join(name for name in programs if shutil.which(name) is None):
        _give_up(f"The test needs {names}. {advice}")


def pytest_addoption() -> None:
    # This hook runs before pytest imports the next plugin.
    if message := _missing("test", *_NEEDED_TO_START):
        raise pytest.UsageError(message)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    # The core and the tests under Wine run with a part of the group, so the start cannot demand all.
    errors = terminalreporter.stats.get("error", ())
    if any(each.when == "collect" and "ModuleNotFoundError" in each.longreprtext for each in errors):
        terminalreporter.write_line(f"\nA test file imports a missing module. {_advice('test')}\n", red=True)


def _give_up(message: str) -> None:
    if os.environ.get("DURA_TEST_NEEDS") == "required":
        pytest.fail(message, pytrace=False)
    pytest.skip(message)


def _missing(group: str, *modules: str) -> str | None:
    names = ", ".join(name for name in modules if find_spec(name) is None)
    return f"Python cannot find {names}. {_advice(group)}" if names else None


def _advice(group: str) -> str:
    return (
        f"To install the dependency group `{group}`, run this in the checkout, with pip 25.1 or later: "
        f"pip install -e . --group {group} -c constraints.txt"
    )
