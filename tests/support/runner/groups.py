"""Says what to install if a dependency group of pyproject.toml is missing.

pytest loads this plugin before the others, so it imports only pytest and the standard library.
"""

import os
from importlib.util import find_spec
from typing import Final

import pytest

_NEEDED_TO_START: Final = ("xdist", "pytest_asyncio", "anyio", "hypothesis", "dura")


def require_group(group: str, *modules: str) -> None:
    """Skip the test if one of these modules of the group is missing. DURA_TEST_GROUPS=required fails it."""
    if message := _missing(group, *modules):
        if os.environ.get("DURA_TEST_GROUPS") == "required":
            pytest.fail(message, pytrace=False)
        pytest.skip(message)


def pytest_addoption() -> None:
    # This hook runs before pytest imports the next plugin.
    if message := _missing("test", *_NEEDED_TO_START):
        raise pytest.UsageError(message)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    # The core and the tests under Wine run with a part of the group, so the start cannot demand all.
    errors = terminalreporter.stats.get("error", ())
    if any(each.when == "collect" and "ModuleNotFoundError" in each.longreprtext for each in errors):
        terminalreporter.write_line(f"\nA test file imports a missing module. {_advice('test')}\n", red=True)


def _missing(group: str, *modules: str) -> str | None:
    names = ", ".join(name for name in modules if find_spec(name) is None)
    return f"Python cannot find {names}. {_advice(group)}" if names else None


def _advice(group: str) -> str:
    return (
        f"To install the dependency group `{group}`, run this in the checkout, with pip 25.1 or later: "
        f"pip install -e . --group {group} -c constraints.txt"
    )
