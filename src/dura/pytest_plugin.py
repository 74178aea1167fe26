"""The plugin that pytest loads by itself. It imports the rest of dura only for a test that uses dura.

`dura.testing` may import this module before pytest does. This word keeps pytest from warning of that: PYTEST_DONT_REWRITE
"""

from __future__ import annotations

import logging
import os
import tempfile
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import parse_qs

import pytest

if TYPE_CHECKING:
    from dura.testing import Sandbox

_sessions: Final[list[tuple[pytest.Config, set[str]]]] = []
"""The pytest sessions of this process, each with the stores about which it has already warned."""


@pytest.fixture
def dura_sandbox() -> Iterator[Sandbox]:
    """A `dura.testing.Sandbox` for one test: temporary stores, and a clock that the test moves."""
    from dura.testing import Sandbox

    with Sandbox() as sandbox:
        yield sandbox


def pytest_configure(config: pytest.Config) -> None:
    """Note that pytest is running."""
    _sessions.append((config, set()))


def pytest_unconfigure() -> None:
    """Note that pytest has ended."""
    del _sessions[-1:]


def warning_for(store: str) -> Callable[[], None] | None:
    """Return the function that warns of a spawn into a real store. Each spawn has to call it.

    Returns None outside of pytest, or if the store is meant for tests. An application only calls this when it
    opens its own path, so an engine that was given to `app.use` never warns.
    """
    if not _sessions or _is_for_tests(store, _sessions[-1][0]):
        return None
    return partial(_warn, store, *_sessions[-1])


def _is_for_tests(store: str, config: pytest.Config) -> bool:
    """Return whether a store is in a temporary folder, or on a server whose address has the word `test`."""
    from dura.address import is_server

    if is_server(store):
        if "test" in store.lower():
            return True
        store = parse_qs(store.partition("?")[2]).get("host", [""])[0]
        if not os.path.isabs(store):  # An absolute path is the folder of the server's socket.
            return False
    path, project = Path(store).resolve(), config.rootpath.resolve()
    given = config.getoption("basetemp", None) or os.environ.get("PYTEST_DEBUG_TEMPROOT")
    folders = [
        (config.invocation_params.dir / each).resolve() for each in (tempfile.gettempdir(), given) if each
    ]
    # The project itself may be in a temporary folder, and its own store is still the real one.
    return any(
        path.is_relative_to(each) and not (each in project.parents and path.is_relative_to(project))
        for each in folders
    )


def _warn(store: str, config: pytest.Config, warned: set[str]) -> None:
    from dura.log import logger_of

    logger = logger_of("dura.pytest")
    if store in warned or logger.logger.level > logging.WARNING:
        return
    warned.add(store)
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
    text = (
        f"{test or 'code outside of any test'} has spawned a task into the real store {store}, where a worker may "
        "run it. Give the test the fixture dura_sandbox, which has a temporary store."
    )
    logger.warning("%s", text)
    # pytest shows no logs of a test that passes, and `warnings.warn` would fail the spawn under `-W error`.
    message = warnings.WarningMessage(UserWarning(text), UserWarning, "dura", 0)
    config.hook.pytest_warning_recorded.call_historic(
        kwargs={"warning_message": message, "when": "runtest", "nodeid": test, "location": None}
    )
