"""The progress that a run reports, and what it still waits for."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final, TypeGuard

from dura.base.clock import moment_or_never
from dura.errors import raised_by_dura

_LARGEST: Final = 1e15
"""The bound for the numbers in a progress report. Larger numbers and NaN make the report invalid."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Progress:
    """What a function has reported with `ctx.progress`."""

    done: float
    """How much is done, in the function's own unit."""
    total: float | None
    """How much there is in all, or None if the function does not know it."""
    note: str
    """The text that the function gave with the numbers."""
    at: datetime | None
    """When the function made the report."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Remaining:
    """What is left of several things that a run waits for."""

    kind: str
    """What the run waits for: `child`, `task`, `answer`, or `thing` for anything else."""
    count: int
    """How many of them are left."""
    total: int | None = None
    """For children, how many the step has spawned. Otherwise None."""


def progress_of(text: str | None) -> Progress | None:
    """Decode what a run has reported; None if that is nothing, or is damaged."""
    if text is None:
        return None
    try:
        found = json.loads(text)
    except raised_by_dura(ValueError, TypeError, RecursionError):
        return None
    if not isinstance(found, dict):
        return None
    done, total = found.get("done"), found.get("total")
    if not _is_number(done) or not (total is None or _is_number(total)):
        return None
    try:
        at = (moment := moment_or_never(found.get("at"))) and moment.astimezone(UTC)
    except raised_by_dura(ValueError, TypeError, OverflowError):
        at = None
    return Progress(done=done, total=total, note=str(found.get("note") or ""), at=at)


def _is_number(value: Any) -> TypeGuard[float]:
    return isinstance(value, int | float) and not isinstance(value, bool) and abs(value) < _LARGEST
