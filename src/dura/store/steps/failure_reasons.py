"""The "facts" that dura adds to a run's failure reason, a JSON object, and the columns of `runs` that repeat some.

Facts are the keys besides the error's type, message and traceback. An application that calls `fail_run` may store
any JSON value as a reason, and the readers accept that.
"""

import json
import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

from dura.errors import DeadlineExceeded, EventTimeout, TaskFailed
from dura.values import json_text

STEP: Final = "step"
"""The step that has failed. That uses up an attempt of the step, not of the task."""
CHECKPOINT: Final = "checkpoint"
"""The `engine.checkpoint` call in which the run has failed. That does use up an attempt of the task."""
RETRY_AFTER: Final = "retry_after"
"""The seconds after which the run was told to retry, which uses up no attempt."""
FINAL: Final = "final"
"""True if no automatic retry follows. A requeue counts attempts from this run on."""
UNSEEN: Final = "unseen"
"""True if the function may have undo steps that it did not get far enough to register."""
DECIDED: Final = "decided"
"""True if an operator has answered `fail`, which decides for the parent too."""
TRACKED: Final = "tracked"
"""True if error trackers were told of the failure when the task asked whether to undo."""
CAUSE: Final = "cause"
"""If undo steps have failed, the reason why they were run."""
ADVICE: Final = "advice"
"""Advice on how to avoid such a failure."""
WAITED: Final = "waited_before_deadline"
"""What the task last waited for before it missed its deadline."""
UNHANDLED: Final = "unhandled"
"""The failures and timeouts after which the function made no call. The task's last outcome is implied."""
RAISED_FROM: Final = "raised_from"
"""The failed steps that the task's error was raised from."""
HANDLERS: Final = "handlers"
"""The calls of earlier runs that the function replayed after the step failure that ended it."""
HANDLED: Final = "handled"
"""A map from each call in an `except` or `finally` block to the call whose failure led there."""
PASSES_ON: Final = "passes_on"
"""The calls whose failures the error wraps, so that a requeue retries them."""
ON_PURPOSE: Final = "on_purpose"
"""Whether the failure was expected, as a `GiveUp` is. This key is in the stored exception, which a step has too."""

_ORIGIN: Final = "origin"

_EXCEPTION: Final = "exception"
"""The key for the class, attributes and arguments from which a replay rebuilds an exception."""

_GIVE_UP: Final = "dura.errors:GiveUp"
_POISON_RUN: Final = re.compile(r"dura\.[\w.]+:PoisonRun")
"""Releases have stored this class under several modules."""
_TOO_LATE: Final = ("dura.errors:EventTimeout", "dura.errors:DeadlineExceeded")
_PASSED_ON: Final = ("dura.errors:TaskFailed", "dura.errors:StepFailed")
"""The errors that wrap the failure of another task or a step, spelled as in a stored exception's `classes`."""

_MAX_TYPE_CHARS: Final = 150
"""The part of an error's type that is stored in a column, so that it fits into an index."""


class Origin(StrEnum):
    """Where the error of a failed run comes from.

    The name of the error's type does not tell, since a library may use the same names as dura.
    """

    APPLICATION = "application"
    """The error comes from the application, not from one of the other origins."""
    DEADLINE = "deadline"
    """The task has missed its deadline."""
    TIMEOUT = "timeout"
    """A wait has timed out."""
    OTHER_TASK = "task"
    """A task that this one has waited for has failed or was cancelled."""
    UNDOING = "undoing"
    """The task could not undo its steps."""


_ORIGINS: Final[dict[type, Origin]] = {
    DeadlineExceeded: Origin.DEADLINE,
    EventTimeout: Origin.TIMEOUT,
    TaskFailed: Origin.OTHER_TASK,
}

_OWN_TYPES: Final = frozenset({*(kind.__name__ for kind in _ORIGINS), "UndoFailed"})
"""The type names of the errors that have an origin in dura."""


def origin_of(error: BaseException | None) -> Origin:
    """Return where an exception that a task's function has raised comes from."""
    # Compare the class name too. Subclasses with other names belong to the application. An exact type check
    # would not do, since an exception rebuilt from the store may be of a subclass with the same name.
    for kind, origin in _ORIGINS.items():
        if isinstance(error, kind) and type(error).__name__ == kind.__name__:
            return origin
    return Origin.APPLICATION


def of_origin(origin: Origin, error_type: str) -> dict[str, Any]:
    """Return the fields of a failure reason that say where an error of this type comes from.

    An application's error needs none, unless its type has the same name as one of dura's errors.
    """
    is_plain = origin is Origin.APPLICATION and error_type not in _OWN_TYPES
    return {} if is_plain else {_ORIGIN: origin.value}


def is_decided(reason: Any) -> bool:
    """Whether the task has failed on purpose, or by an operator's answer."""
    return holds(reason, DECIDED) or is_on_purpose(_fact(reason, _EXCEPTION))


def columns_of(facts: Any) -> dict[str, object]:
    """Return the values of the columns of `runs` that describe a failure with this decoded reason."""
    error_type = _fact(facts, "type")
    return {
        "error_type": None if error_type is None else _storable(str(error_type)[:_MAX_TYPE_CHARS]),
        "error_origin": _storable(_fact(facts, _ORIGIN)),
        "failed_step": _storable(_fact(facts, STEP)),
        "uses_attempt": int(_fact(facts, STEP) is None and _fact(facts, RETRY_AFTER) is None),
        "is_final": int(_fact(facts, FINAL) is True),
        "gave_up": int(is_give_up(_fact(facts, _EXCEPTION))),
    }


def present(facts: Mapping[str, object]) -> dict[str, Any]:
    """Return the facts that are neither false nor empty, since a reason leaves those out."""
    return {key: value for key, value in facts.items() if value}


def holds(reason: Any, key: str) -> bool:
    """Whether a reason has a fact such as `FINAL`."""
    return bool(_fact(reason, key))


def origin_in(reason: Any) -> Origin:
    """Return where the run's error comes from."""
    recorded = _fact(reason, _ORIGIN)
    return Origin(recorded) if recorded in tuple(Origin) else Origin.APPLICATION


def is_timeout_error(reason: Any) -> bool:
    """Whether the run has failed with Python's own `TimeoutError`, which the timeouts of asyncio raise."""
    return _fact(reason, "type") == TimeoutError.__name__ and _fact(reason, "class") is None


def step_in(reason: Any) -> str | None:
    """The step in which the run has failed, if it has failed in one."""
    step = _fact(reason, STEP)
    return step if isinstance(step, str) else None


def handled_in(reason: Any) -> dict[str, str]:
    """Return a map from each call in an `except` or `finally` block to the call whose failure led there."""
    found = _fact(reason, HANDLED)
    return {call: of for call, of in found.items() if isinstance(of, str)} if isinstance(found, dict) else {}


def fatal_in(reason: Any) -> set[str]:
    """The calls whose failures are known to have ended the run."""
    step = step_in(reason)
    return {*(() if step is None else (step,)), *steps_under(reason, PASSES_ON)}


def steps_under(facts: Any, key: str) -> tuple[str, ...]:
    """Return the strings that a JSON object lists under `key`, or an empty tuple if it has no such list."""
    steps = _fact(facts, key)
    return tuple(each for each in steps if isinstance(each, str)) if isinstance(steps, list) else ()


def is_on_purpose(exception: Any) -> bool:
    """Whether a stored exception is a failure on purpose.

    The outcomes and reasons of dura 2.3.0 and older hold exceptions without this fact. Their classes decide.
    """
    if isinstance(recorded := _fact(exception, ON_PURPOSE), bool):
        return recorded
    return is_give_up(exception) or any(each in steps_under(exception, "classes") for each in _TOO_LATE)


def is_give_up(exception: Any, *, is_decision: bool = False) -> bool:
    """Whether a stored exception is a `GiveUp` or was in `give_up_on`, or only wraps or groups such errors.

    It is False if dura itself failed the task, as for a deadlock, a timeout or for killing its workers.
    Only the outermost exception records whether it is on purpose, and `is_decision` passes that on.
    """
    if (on_purpose := _fact(exception, ON_PURPOSE)) is False:
        return False
    is_decision = is_decision or on_purpose is True
    classes, members = steps_under(exception, "classes"), _fact(exception, "members")
    if isinstance(members, list):
        # One deliberate member makes a group deliberate, which says nothing about members of other classes.
        are_alike = len({steps_under(each, "classes") for each in members}) == 1
        return bool(members) and all(
            is_give_up(each, is_decision=is_decision and are_alike) for each in members
        )
    if any(each in classes for each in _PASSED_ON):
        return is_give_up(_fact(exception, "cause"), is_decision=is_decision)
    if _GIVE_UP in classes:
        return not any(map(_POISON_RUN.fullmatch, classes))
    # An error that is not one of dura's can only be on purpose through `give_up_on`.
    return is_decision and bool(classes) and not any(each.startswith("dura.errors:") for each in classes)


def without_exception[Text: (str, str | None)](reason: Text, *, inside: str | None = None) -> Text:
    """Return a failure's JSON text for display, without the stored exception that only a replay needs.

    An exception's arguments have no names, so no `Redaction` could tell whether they are secret.

    Args:
        reason: The failure reason of a run, or the stored failure of a step.
        inside: The key under which the failure is nested, if the text is a stored outcome.
    """
    if not isinstance(reason, str) or f'"{_EXCEPTION}"' not in reason or not reason.startswith("{"):
        return reason
    before = json_text.parts(reason)
    after = [
        part._replace(text=without_exception(part.text)) if part.name == (inside or CAUSE) else part
        for part in before
        if not _is_stored_exception(part)
    ]
    if after == before:
        return reason
    return "{" + ", ".join(f"{json.dumps(name, ensure_ascii=False)}: {text}" for name, text in after) + "}"


def _fact(reason: Any, key: str) -> Any:
    return reason.get(key) if isinstance(reason, dict) else None


def _storable(fact: object) -> str | None:
    """Return a text fact without the characters that JSON can hold and a column cannot."""
    return re.sub(r"[\0\ud800-\udfff]", "\ufffd", fact) if isinstance(fact, str) else None


def _is_stored_exception(part: json_text.Part) -> bool:
    """Whether this member of a reason is dura's stored exception, not an application's key of that name."""
    return part.name == _EXCEPTION and any(each.name == "classes" for each in json_text.parts(part.text))
