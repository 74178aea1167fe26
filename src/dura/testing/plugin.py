"""Defines the fixture `dura_sandbox` for projects that set `pytest_plugins = ["dura.testing"]`.

Other projects get the fixture from `dura.pytest_plugin`.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from dura.testing.sandbox import Sandbox


@pytest.fixture
def dura_sandbox() -> Iterator[Sandbox]:
    """Stores for one test, and a clock that the test moves."""
    with Sandbox() as sandbox:
        yield sandbox
