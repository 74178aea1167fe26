"""Exceptions of functions and steps, as they are stored and logged."""

from __future__ import annotations

from typing import Any

from dura.errors import GiveUp, StepFailed
from dura.records import ClaimedTask
from dura.store.core.settlement import Settlement
from dura.stored_json.codec import encode
from dura.workers.executor import class_of, describe, users_part


class UndoFailed(Exception):  # noqa: N818 - named as it is shown
    """The function ended before it had registered everything that has to be undone. `facts` are stored with the reason."""

    def __init__(self, message: str, facts: dict[str, Any]) -> None:
        super().__init__(message)
        self.facts = facts


def failure(task: ClaimedTask, error: BaseException, facts: dict[str, Any], **how: Any) -> Settlement:
    """The settlement of a failed attempt. `facts` are added to its reason; `how`: further fields of `Settlement`."""
    reason: dict[str, Any] = dict(describe(error))
    if isinstance(error, StepFailed):
        # The error inside the step says more than `StepFailed`.
        reason |= {"type": error.kind, "message": error.message, "step": error.step}
        del reason["class"]
        if (cause := error.__cause__) is not None and type(cause).__name__ == error.kind:
            reason |= class_of(cause)
    elif isinstance(error, UndoFailed):
        reason |= error.facts
    return Settlement.of(
        task, reason=encode(reason | facts, f"the failure reason of task {task.task_id}"), **how
    )


def error_of_call(error: BaseException) -> str:
    """The error (JSON) of a failed call of a step."""
    reason = describe(error)
    return encode({key: reason[key] for key in ("type", "message", "traceback")}, "a step's failure")


def trace(error: BaseException) -> Any:
    """The traceback to log, if it is useful: `GiveUp` is a decision, and a failed step was logged before."""
    return None if isinstance(error, GiveUp | StepFailed) else users_part(error)


def in_one_line(error: BaseException) -> str:
    """An exception for the log of an attempt that is followed by others. The last one is logged with its traceback."""
    kind, message = type(error).__name__, describe(error)["message"]
    return (f"{kind}: {message}" if message else kind).partition("\n")[0][:500]
