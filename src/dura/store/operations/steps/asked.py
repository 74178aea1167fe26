"""A question as `waits.question` has it: when two are the same, and how one is asked again."""

from __future__ import annotations

import json
from functools import partial
from typing import Any, Final
from zlib import crc32

from dura.errors import UNREADABLE, raised_by_dura
from dura.stored_json.bounds import with_deep_stack
from dura.stored_json.codec import decode, encode
from dura.stored_json.notes import without_notes

_OF_OWN_QUESTIONS: Final = ("doubted_call", "failed_run")
"""The keys that only dura's own questions have."""


def is_same_question(asked: str, wanted: str) -> bool:
    """Whether a stored question is the one that is wanted.

    It may have been asked again, by a dura that stored no names of choices, or by one that stores further keys.
    """
    if asked == wanted:
        return True
    from dura.forms.unknown import without_unknown  # A spawn needs no forms.

    stored, own = decode(asked), decode(wanted)
    if isinstance(stored, dict):
        if "first_asked" in stored:
            stored["question"] = stored.pop("first_asked")
        stored = {key: value for key, value in stored.items() if key in own or key in _OF_OWN_QUESTIONS}
        if "form" in stored:
            stored["form"] = without_unknown(stored["form"], own["form"])
    nameless = json.loads(wanted, object_hook=_without_names)
    return json.dumps(stored) in (json.dumps(own), json.dumps(nameless))


def unknown_form(step: str, asked: str, wanted: str) -> str | None:
    """The note about a stored question that cannot be compared with the wanted one, because of a new kind of form."""
    from dura.forms.unknown import unknown_type

    try:
        stored = decode(asked)["form"]
    except raised_by_dura(*UNREADABLE):
        return None
    return unknown_type(stored, decode(wanted)["form"], f"a type in the form of question {step!r}")


def asked_again(question: str, why: str) -> str:
    """The question with a note for people about the answer that its task has refused."""
    asked = decode(question)
    text = f"{asked['question']} (The last answer was refused: {why})"
    return encode(asked | {"question": text, "first_asked": asked["question"]}, "the question")


def about_call(asked: dict[str, Any], begun_at: str) -> str:
    """The question of a step that is in doubt, about its call that began at this time."""
    return encode(asked | {"doubted_call": begun_at}, "the question")


def doubted_call(question: str | None) -> str | None:
    """When the call began that a question is about; None for other questions and other waits."""
    asked = decode(question)
    return asked.get("doubted_call") if isinstance(asked, dict) else None


def checksum(form: Any) -> str:
    """Stands for a form in the answer to it, so that a later run knows whether it has the code that asked."""
    return f"{crc32(json.dumps(form).encode()):08x}"


def content(question: str) -> dict[str, Any]:
    """What people decide about: the text and the details of a question."""
    asked = decode(question)
    details = with_deep_stack(without_notes, asked["details"])
    return {"details": details, "question": asked.get("first_asked", asked["question"])}


def checksum_of_content(question: str) -> str:
    """Stands for `content` in the answer, so that a later run knows whether it still asks the same."""
    return checksum(with_deep_stack(partial(json.dumps, sort_keys=True), content(question)))


def _without_names(form: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in form.items() if key != "x-enum-varnames"}
