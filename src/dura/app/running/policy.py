"""How a run differs from a worker's: in a test of `dura.testing`, or in a dry run. A worker's claim has no policy."""

from __future__ import annotations

from dura.errors import Unfit


class Policy:
    """Watches one run. Subclasses override what they need."""

    def note_call(self, name: str, arguments: object) -> None:
        """Note that the function makes a call."""

    def note_missing(self, error: Unfit) -> None:
        """Note that the function uses a part of an exception that is not stored."""

    def is_free(self, step: str) -> bool:  # noqa: ARG002
        """Whether a step, or with `RATE_STEP` the task, need not pay under its rate."""
        return False
