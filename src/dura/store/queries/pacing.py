"""Reads how a rate limit or debouncing delays a task."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from dura.base.reserved import RATE_EVENT, RATE_STEP, WaitKind
from dura.db.connection import Row
from dura.db.reading import ReadTransaction
from dura.records.pacing import Debouncing, RateWait
from dura.store.queries.rows import field_of, json_of, moment_of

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
    per = field_of(stored, "per", float) or 0
    return RateWait(
        key=str(row["subject"]),
        count=field_of(stored, "count", int),
        per_seconds=float(per) if 0 < per < _MAX_PERIOD_SECONDS else None,
        cost=field_of(stored, "cost", int),
        step_name=None if row["step_name"] in (None, RATE_STEP) else str(row["step_name"]),
        turn_at=moment_of(row["turn_at"]),
        missed_deadline=moment_of(row["missed_deadline"]),
    )


def with_waiting_count(tx: ReadTransaction, rate: RateWait) -> RateWait:
    """Return `rate` with the number of waits for the same rate key filled in."""
    waiting = tx.count_up_to(_MAX_COUNTED_WAITS, "waits WHERE event_name = ?", (f"{RATE_EVENT}{rate.key}",))
    return replace(rate, waiting=waiting or None, waiting_capped=waiting == _MAX_COUNTED_WAITS)


def debounce_in(row: Row) -> Debouncing | None:
    """Return a task's debounce key, number of merged spawns and latest start, or None if it is not debounced."""
    if not isinstance(spawns := row["debounce_spawns"], int):
        return None
    key = None if row["debounce_key"] is None else str(row["debounce_key"])
    return Debouncing(key=key, spawns=spawns, latest_start=moment_of(row["debounce_until"]))
