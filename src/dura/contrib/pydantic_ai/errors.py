"""Stores Pydantic AI's exceptions as step failures, and rebuilds them in a replay.

Agents catch these exceptions by class, so a replay has to raise the same class again.
"""

import json
import zlib
from base64 import b85decode, b85encode
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final

from pydantic_ai import exceptions
from pydantic_ai.capabilities import TRANSIENT_MODEL_ERRORS
from pydantic_ai.durable_exec import is_non_retryable

from dura import GiveUp, StepFailed, StepTimeout
from dura.contrib.pydantic_ai.deps import as_lost, class_named, name_of

AGENT_ERRORS: Final = (exceptions.AgentRunError, exceptions.UserError, exceptions.FallbackExceptionGroup)

_TRANSIENT_STATUSES: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.CONFLICT, HTTPStatus.TOO_MANY_REQUESTS)

_MAX_MESSAGE_CHARS: Final = 2000
"""Maximum number of characters that the store keeps of a failure's message."""

_MAX_GROUP_MEMBERS: Final = 5

_TRACES: Final = "_dura_traces_"
"""The prefix of the exception attributes in which `attach` stores its data."""

_MAX_ATTRIBUTE_CHARS: Final = 200
_MAX_ATTRIBUTES: Final = 15
"""Number of attributes that `attach` aims to stay within: half of what the store keeps per exception."""


class AgentError(GiveUp):
    """Fails a step permanently with one of `AGENT_ERRORS`, which is serialised as JSON in the message.

    The error is stored as a failure and not as a result, so that a requeue runs the step again.
    """

    def __init__(self, error: BaseException) -> None:
        texts = [json.dumps(_dump(error, longest), default=str) for longest in (1000, 500, 200, 50)]
        super().__init__(next((text for text in texts if len(text) <= _MAX_MESSAGE_CHARS), str(error)))


def original(failed: StepFailed) -> Exception | None:
    """Rebuild the Pydantic AI exception that failed a step. Return None if the step stored no such exception."""
    if failed.kind == AgentError.__name__:
        with suppress(ValueError):  # The message is plain text if the error was too large for JSON.
            return _load(json.loads(failed.message))
    return None


def application_error(failed: StepFailed) -> Exception | None:
    """Return the application's own exception that failed a model or tool step, or None if there is none."""
    error = failed.__cause__
    if not isinstance(error, Exception) or isinstance(error, StepTimeout | AgentError):
        return None
    # Remove the attributes that Pydantic AI set on the exception. Pydantic AI acts on them, and a replay
    # would lack them.
    for key in [key for key in vars(error) if key.startswith("_pydantic_ai_")]:
        del vars(error)[key]
    return error


def attach(error: Exception, traces: dict[str, Any]) -> Exception:
    """Add `traces` (a step's changes to `deps`, and its end time) to `error`, to be stored with the failure.

    The store keeps only short attributes of an exception, so the data is compressed and split over several.
    Returns `error`.
    """
    if not traces:
        return error
    text = b85encode(zlib.compress(json.dumps(traces).encode())).decode()
    if len(text) > _MAX_ATTRIBUTE_CHARS * _MAX_ATTRIBUTES and "deps" in traces:
        lost = as_lost(
            traces["deps"], "the tool has failed, and its changes were too large to be stored with the error"
        )
        text = b85encode(zlib.compress(json.dumps(traces | {"deps": lost}).encode())).decode()
    for start in range(0, len(text), _MAX_ATTRIBUTE_CHARS):
        vars(error)[f"{_TRACES}{start:05}"] = text[start : start + _MAX_ATTRIBUTE_CHARS]
    return error


def detach(failed: StepFailed) -> dict[str, Any]:
    """Return the data that `attach` added to the exception of a failed step, and remove it from there."""
    attributes = getattr(failed.__cause__, "__dict__", {})
    text = "".join(str(attributes.pop(key)) for key in sorted(attributes) if key.startswith(_TRACES))
    traces: dict[str, Any] = json.loads(zlib.decompress(b85decode(text))) if text else {}
    return traces


def is_final(error: BaseException) -> bool:
    """Whether another attempt would fail in the same way."""
    if isinstance(error, GiveUp | exceptions.RunCancelled):
        return True
    if isinstance(error, exceptions.FallbackExceptionGroup):
        return all(map(is_final, error.exceptions))
    if isinstance(error, ExceptionGroup):
        return any(map(is_final, error.exceptions))
    if isinstance(error, exceptions.ModelHTTPError) and error.provider_retry_hint is not None:
        return not error.provider_retry_hint
    if isinstance(error, exceptions.ModelRequestRejectedError | exceptions.ModelQuotaExceededError):
        return True
    if isinstance(error, TRANSIENT_MODEL_ERRORS):
        return False
    if isinstance(error, exceptions.ModelHTTPError):
        status = error.status_code
        return (
            HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR
            and status not in _TRANSIENT_STATUSES
        )
    return is_non_retryable(error)


def _dump(error: BaseException, longest: int) -> dict[str, Any]:
    """Return an exception as a dict for JSON, with each field truncated to `longest` characters.

    `type` names the nearest public base class in Pydantic AI. `class` names the exception's own class, if
    that is defined elsewhere.
    """
    names = [kind.__name__ for kind in type(error).__mro__ if kind.__module__ == exceptions.__name__]
    name = next((name for name in names if not name.startswith("_")), exceptions.AgentRunError.__name__)
    if isinstance(error, exceptions.FallbackExceptionGroup):
        members = [_dump(each, longest) for each in error.exceptions[:_MAX_GROUP_MEMBERS]]
        return {"type": name, "message": error.message, "errors": members}
    fields: dict[str, Any] = {"type": name, "message": str(error)}
    for key, value in vars(error).items():
        is_kept = names or isinstance(value, int | float)
        if is_kept and not key.startswith("_") and key not in ("type", "class"):
            fields[key] = None if key == "headers" else value  # Headers may contain cookies.
    own = {} if type(error).__module__ == exceptions.__name__ else {"class": name_of(type(error))}
    return own | {
        key: value if len(str(value)) <= longest else f"{str(value)[:longest]}..."
        for key, value in fields.items()
    }


def _load(fields: dict[str, Any]) -> Exception:
    kind: Any = getattr(exceptions, fields.pop("type"), exceptions.AgentRunError)
    if kind is exceptions.FallbackExceptionGroup:
        return exceptions.FallbackExceptionGroup(fields["message"], list(map(_load, fields["errors"])))
    if "status_code" in fields and kind is not exceptions.ModelHTTPError:
        with suppress(TypeError):  # Only some categories have a class that is also a ModelHTTPError.
            kind = type(exceptions.ModelHTTPError.for_category(kind, status_code=0, model_name=""))
    own = class_named(fields.pop("class")) if "class" in fields else None
    if own is not None and issubclass(own, Exception) and not issubclass(own, ExceptionGroup):
        kind = own
    if kind is exceptions.RunTimedOut:
        return exceptions.RunTimedOut(fields["message"])
    # Bypass the constructor, because each exception class takes different parameters.
    builtin = kind
    while builtin.__module__ != "builtins":
        builtin = builtin.__base__
    error: Exception = builtin.__new__(kind)
    error.args = (fields["message"],)
    vars(error).update(fields)
    return error
