"""Reads how a rate limit or debouncing delays a task."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from dura.base.reserved import RATE_EVENT, RATE_STEP, WaitKind
from dura.db.connection import Row
from dura.db.reading import ReadTransaction
from dura.records.pacing import Debouncing, RateWait
from dura.store.queries.rows import json_of, moment_of

_MAX_COUNTED_WAITS: Final = 10_000
_MAX_PERIOD_SECONDS: Final = 1e15
"""Upper bound for a stored rate period, in seconds. A longer period, or NaN, is treated as damaged."""

RATE: Final = """
    w.kind, w.subject, w.rate, w.timeout_at AS turn_at,
    CASE WHEN t.ending IS NULL AND t.deadline_at <= w.timeout_at THEN t.deadline_at END AS missed_deadline
"""
"""The columns that `rate_in` needs of the wait `w` and its task `t`, besides `step_name`."""

DEBOUNCE: Final = """
    CASE WHEN t.first_started_at IS NULL AND t.terminal_at IS NULL
        AND t.attempts = 1 THEN t.debounce_key END AS debounce_key,
    t.debounce_spawns, t.debounce_until
"""
"""The columns that `debounce_in` needs of the task `t`."""


def rate_in(row: Row) -> RateWait | None:
    """Return the details of a wait for a rate limit, or None if the row is another kind of wait."""
    if row["kind"] != WaitKind.RATE:
        return None
    stored = json_of(row["rate"])
    count, per, cost = (
        stored.get(name) if isinstance(stored, dict) else None for name in ("count", "per", "cost")
    )
    return RateWait(
        key=str(row["subject"]),
        count=_whole(count),
        per_seconds=float(per) if isinstance(per, int | float) and 0 < per < _MAX_PERIOD_SECONDS else None,
        cost=_whole(cost),
        step_name=None if row["step_name"] in (None, RATE_STEP) else str(row["step_name"]),
        turn_at=moment_of(row["turn_at"]),
        missed_deadline=moment_of(row["missed_deadline"]),
    )


def with_waiting_count(tx: ReadTransaction, rate: RateWait) -> RateWait:
    """Return `rate` with the number of waits for the same rate key filled in."""
    waiting = tx.count(
        "SELECT count(*) FROM (SELECT 1 FROM waits WHERE event_name = ? LIMIT ?) w",
        (f"{RATE_EVENT}{rate.key}", _MAX_COUNTED_WAITS),
    )
    return replace(rate, waiting=waiting or None, waiting_capped=waiting == _MAX_COUNTED_WAITS)


def debounce_in(row: Row) -> Debouncing | None:
    """Return a task's debounce key, number of merged spawns and latest start, or None if it is not debounced."""
    if (spawns := _whole(row["debounce_spawns"])) is None:
        return None
    key = None if row["debounce_key"] is None else str(row["debounce_key"])
    return Debouncing(key=key, spawns=spawns, latest_start=moment_of(row["debounce_until"]))


def _whole(value: Any) -> int | None:
    return value if isinstance(value, int) else None
