"""Stores whose tasks the engine or triggers count, and the counts that the monitor shows."""

from __future__ import annotations

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.store.sqlite.versions import statements
from support.stores import Address, plain


def seen(path: Address) -> dict[tuple[str, str, str], int]:
    """What the monitor shows."""
    with Monitor(path) as monitor:
        return {(row.queue, row.name, row.state): row.count for row in monitor.snapshot().counts}


@pytest.fixture(params=["the engine counts", pytest.param("triggers count", marks=pytest.mark.sqlite)])
def either(request: pytest.FixtureRequest, engine: DurableEngine, path: Address) -> DurableEngine:
    """An engine on a new store, or on one whose triggers keep the counters, as an upgraded one's do."""
    if request.param == "triggers count":
        engine.close()
        with plain(path) as other:
            for statement in statements("compat_1_3_0/triggers.sql"):
                other.execute(statement)
    return engine
