"""A copy of a store that dura 1.3.0 wrote, and the time at which it was written."""

import shutil
from datetime import UTC, datetime
from pathlib import Path

import pytest

from support.stores.clocks import ManualClock
from support.stores.old_store import RELEASE_1_3_0


@pytest.fixture
def old(path: Path) -> Path:
    """A copy of the store that the release wrote."""
    shutil.copy(RELEASE_1_3_0, path)
    return path


@pytest.fixture
def story(clock: ManualClock) -> ManualClock:
    """The clock when the story of that store ends."""
    clock.moment = datetime(2026, 1, 5, 9, 8, tzinfo=UTC)
    return clock
