"""Where a task stood when it was requeued. A requeue deletes the failures and the waits that showed that, and `ctx.patched` needs it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class Place(NamedTuple):
    """The column `tasks.requeued_from`. Calls are known by their names."""

    open: Mapping[str, str | None]
    """The calls that were left without an outcome, and the writes after them. Each has the outcome that had come before it, if any."""
    handled: Mapping[str, str]
    """For each call in an `except` or `finally` block: the call whose deleted failure had led there."""
