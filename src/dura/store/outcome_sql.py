"""Conditions on rows of `checkpoints` that operations and queries share."""

from __future__ import annotations

from typing import Final

from dura.base.states import OutcomeKind
from dura.store.outcomes import has_kind

IS_NO_WRITE: Final = f"NOT {has_kind([OutcomeKind.WRITE])}"
"""SQL for whether a checkpoint shows a task's progress.

A write between steps, such as an `emit`, does not: it is neither work nor a wait, and a failing function may
make one too.
"""
