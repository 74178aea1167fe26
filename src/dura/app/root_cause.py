"""The exception that is logged with the final failure of a task."""

from __future__ import annotations

from typing import Any

from dura.errors import GiveUp, StepFailed
from dura.workers.executor import users_part


def root_cause(error: BaseException) -> Any:
    """As `exc_info`: the exception of a failed step, if this run has it. A decision such as `GiveUp` needs no traceback."""
    if isinstance(error, StepFailed) and error.__cause__ is not None:
        error = error.__cause__
    return (type(error), error, None) if isinstance(error, GiveUp | StepFailed) else users_part(error)
