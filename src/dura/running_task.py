"""Tells the layers below `dura.current` which task is executing, so that their warnings can name it."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Final

claim_variable: Final[ContextVar[Any]] = ContextVar("dura_current_claim", default=None)
"""The variable that `dura.current` exports as `current`, with its type."""


def running_task() -> tuple[str, str] | tuple[None, None]:
    """Return the name and id of the task whose code is executing, or two Nones outside of tasks."""
    claim = claim_variable.get()
    return (None, None) if claim is None else (claim.task.name, claim.task.task_id)
