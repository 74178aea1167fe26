"""From when to when the finished steps of a task lasted.

The store knows when each outcome was recorded, and a step is taken to begin where the one before it ended. That is wrong for
questions that are open at the same time, so an answer's own times count where it has them.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from dura.records import CheckpointRow
from dura.states import OutcomeKind

_WAITS: Final = (
    OutcomeKind.ANSWER,
    OutcomeKind.RESULT,
    OutcomeKind.FAILED_RESULT,
    OutcomeKind.GROUP_RESULT,
    OutcomeKind.FAILED_GROUP,
)


def periods(steps: Sequence[CheckpointRow]) -> list[tuple[datetime | None, datetime | None]]:
    """The start and the end of each step, as far as they are known."""
    found: list[tuple[datetime | None, datetime | None]] = []
    for place, step in enumerate(steps):
        start, end = _start(step), step.finished_at
        if end is not None and has_waited(step):
            if place and _waited_together(steps[place - 1], step):
                start = found[-1][0]
            end = _in_answer(step, "at") or end
            start = min(_in_answer(step, "asked_at") or start or end, end)
        found.append((start, end))
    return found


def has_waited(step: CheckpointRow) -> bool:
    """Whether a step is known to have waited, for people or other tasks, and not worked."""
    return step.timed_out or step.kind in _WAITS


def _waited_together(before: CheckpointRow, step: CheckpointRow) -> bool:
    """Of `ask_all`, answers are recorded in the moment in which they are given, and timeouts all at once."""
    if before.timed_out:
        return step.timed_out and before.finished_at == step.finished_at
    return _was_recorded_at_once(before) and (step.timed_out or _was_recorded_at_once(step))


def _was_recorded_at_once(step: CheckpointRow) -> bool:
    return step.finished_at is not None and _in_answer(step, "at") == step.finished_at


def _start(step: CheckpointRow) -> datetime | None:
    if step.finished_at is None or step.seconds is None:
        return None
    try:
        return step.finished_at - timedelta(seconds=step.seconds)
    except OverflowError:
        return datetime.min.replace(tzinfo=UTC)


def _in_answer(step: CheckpointRow, name: str) -> datetime | None:
    """A time that is stored with an answer; None if it is missing, cut or damaged."""
    if step.kind != OutcomeKind.ANSWER:
        return None
    try:
        moment = datetime.fromisoformat(json.loads(step.value or "")[name])
    except (ValueError, LookupError, TypeError, RecursionError):
        return None
    return moment if moment.tzinfo else None
