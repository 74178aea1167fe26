"""Records how far a task had got when it was requeued, for `ctx.patched`.

A requeue deletes the failures and waits that would otherwise show this.
"""

from collections.abc import Mapping
from typing import NamedTuple

from dura.errors import UNREADABLE, raised_by_dura
from dura.values.stored_json import decode


class PatchPosition(NamedTuple):
    """The column `tasks.requeued_from`. Calls are known by their names."""

    open: Mapping[str, str | None]
    """The calls that a requeue left without an outcome, and the writes after them.

    Each is mapped to the name of the outcome before it, or to None if there was none.
    """
    handled: Mapping[str, str]
    """For each call in an `except` or `finally` block: the call whose deleted failure had led there."""

    @classmethod
    def read(cls, stored: str | None) -> PatchPosition | None:
        """Parse the column. Return None if it is NULL or damaged."""
        try:
            begun, handled = cls(**decode(stored))
            return cls(
                {call: None if before is None else str(before) for call, before in begun.items()},
                {call: str(of) for call, of in handled.items()},
            )
        except raised_by_dura(*UNREADABLE):
            return None
