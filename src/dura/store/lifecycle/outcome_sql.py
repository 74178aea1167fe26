"""Conditions on rows of `checkpoints` that operations and queries share."""

from __future__ import annotations

from typing import Final

from dura.states import OutcomeKind
from dura.store.lifecycle.outcomes import has_kind

IS_NO_WRITE: Final = f"NOT {has_kind([OutcomeKind.WRITE])}"
"""Whether an outcome shows how far a task has come. A write is neither work nor a wait, and a function that is failing may make one too."""
