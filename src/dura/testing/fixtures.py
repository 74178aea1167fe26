"""The pytest fixtures that open a sandbox.

They are apart from the plugin, because pytest carries out each lazy import that it sees in a plugin's module.
"""

from collections.abc import Iterator
from typing import Final

import pytest

lazy from dura.testing.sandbox import Sandbox

ISOLATE: Final = "dura_isolate"
"""The name of the plugin's setting."""


@pytest.fixture
def dura_sandbox(pytestconfig: pytest.Config) -> Iterator["Sandbox"]:  # noqa: UP037 - pytest would load it
    """A `dura.testing.Sandbox` for one test: temporary stores, and a clock that the test moves."""
    with Sandbox(share_loop=is_isolating(pytestconfig)) as sandbox:
        yield sandbox


@pytest.fixture(scope="session", name="_dura_outer_sandbox")
def dura_outer_sandbox() -> Iterator[None]:
    """The sandbox in which fixtures of wider scopes are set up and torn down."""
    with Sandbox(share_loop=True):
        yield


def is_isolating(config: pytest.Config) -> bool:
    """Whether `dura_isolate` is true."""
    try:
        return bool(config.getini(ISOLATE))
    except (
        ValueError
    ):  # pytest has loaded only the fixture, through `dura.testing`, so the setting is not declared.
        return False
