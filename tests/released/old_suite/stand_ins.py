"""What the shared helpers of a release's tests get in place of private names. `EDITS` in run.py puts them there.

When a private name that is used here moves, change this file.
"""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from dura import DurableEngine, Monitor
from dura.store.queries.read_transaction import ReadTransaction
from dura.testing import Sandbox


def is_server(address: object) -> bool:
    return False


def system_clock() -> datetime:
    return datetime.now(UTC)  # noqa: TID251


def let_reads_take_long() -> None:
    ReadTransaction.__init__.__defaults__ = (60.0,)


def let_locks_last_long() -> None:
    pytest.MonkeyPatch().setattr("dura.records.write_faults.LONG_LOCK_SECONDS", 86_400.0)


def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dura.workers.maintenance.periodic.TURN_SECONDS", 0.01)
    monkeypatch.setattr("dura.workers.threads._STOP_CHECK_SECONDS", 0.01)


def monitor_of(engine: DurableEngine) -> Monitor:
    return Monitor(engine.database.address, clock=engine.database.options["clock"])


def check_stores(sandbox: Sandbox) -> None:
    for apps in sandbox._apps.values():
        assert apps[0].engine.check() == ()
