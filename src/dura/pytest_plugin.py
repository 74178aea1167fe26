"""The plugin that pytest loads by itself. It imports the rest of dura only for a test that takes the fixture."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from dura.testing import Sandbox


@pytest.fixture
def dura_sandbox() -> Iterator[Sandbox]:
    """A `dura.testing.Sandbox` for one test: temporary stores, and a clock that the test moves."""
    from dura.testing import Sandbox

    with Sandbox() as sandbox:
        yield sandbox
