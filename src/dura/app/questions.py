"""Questions to people: what is stored for those who answer."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from dura.checks import check_name, check_optional_name
from dura.codec import encode
from dura.forms import form_of
from dura.ids import new_id
from dura.reserved import ANSWER
from dura.values import as_json, codec_of

NO_DEFAULT: Final[Any] = object()


@dataclass(frozen=True, slots=True)
class Question:
    """A question for `ctx.ask_all`.

    Args:
        name: The step; unique within the task.
        question: What people read.
        kind: What the answer must be, as in `ctx.ask`.
        details: What they need to know to decide; any JSON value or dataclass.
        to: Whom it is for, as a hint.
        default: The answer if nobody has given one in time.
    """

    name: str
    question: str
    kind: Any = bool
    details: Any = None
    to: str | None = None
    default: Any = NO_DEFAULT


def new_question(step: str, question: str, kind: Any, details: Any, to: str | None) -> tuple[str, str]:
    """Check a question. Returns the event that its answer will emit, and what is stored (JSON): if that changes, it is asked again."""
    document = {
        "question": check_name(question, "question"),
        "details": as_json(details),
        "form": form_of(kind),
        "to": check_optional_name(to, "to"),
    }
    return f"{ANSWER}{new_id()}", encode(document, f"the details of question {step!r}")


def read_answer(value: Any, kind: Any) -> Any:
    """The answer in an event's payload, as the type that was asked for."""
    return codec_of(kind).load_payload(value["answer"])
