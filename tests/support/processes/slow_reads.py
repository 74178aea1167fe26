"""A machine that is too busy for the monitor's time limit."""

import pytest


def limit_parts_to(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Give each part of a snapshot this time. With a negative one, it is over before the part begins."""
    monkeypatch.setattr("dura.db.read_transaction.PART_SECONDS", seconds)
    monkeypatch.setattr("dura.db.sqlite.monitor_reader._INSTRUCTIONS_BETWEEN_CHECKS", 10)
