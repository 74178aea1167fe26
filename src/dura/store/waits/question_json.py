"""Reads, compares and extends the JSON of a question, as the column `waits.question` stores it.

A question's "form" is the JSON Schema that its answer must match.
"""

import json
from functools import partial
from typing import Any
from zlib import crc32

from dura.values.stored_json import decode, encode, with_deep_stack, without_notes


def is_same_question(asked: str, wanted: str) -> bool:
    """Return whether the stored question `asked` is the same as the question `wanted` that the code asks now.

    The comparison ignores the note about an earlier answer. A stored form may lack the names of its choices.
    """
    if asked == wanted:
        return True
    stored, own = decode(asked), decode(wanted)
    if isinstance(stored, dict) and "first_asked" in stored:
        stored["question"] = stored.pop("first_asked")
    nameless = json.loads(wanted, object_hook=_without_names)
    return json.dumps(stored) in (json.dumps(own), json.dumps(nameless))


def asked_again(question: str, why: str, fate: str = "refused") -> str:
    """Return the question's JSON with a note added to its text that says why the last answer did not count."""
    asked = decode(question)
    text = f"{asked['question']} (The last answer was {fate}: {why})"
    return encode(asked | {"question": text, "first_asked": asked["question"]}, "the question")


def about_call(asked: dict[str, Any], begun_at: str) -> str:
    """Return the JSON of a question about a step in doubt, tagged with the start time of the doubted call."""
    return encode(asked | {"doubted_call": begun_at}, "the question")


def doubted_call(question: str | None) -> str | None:
    """Return the start time of the call that a question is about, or None unless it is about a step in doubt."""
    asked = decode(question)
    return asked.get("doubted_call") if isinstance(asked, dict) else None


def checksum(form: Any) -> str:
    """Return a checksum of a form. An answer stores it, so that a later run can tell if the form has changed."""
    return f"{crc32(json.dumps(form).encode()):08x}"


def content(question: str) -> dict[str, Any]:
    """Return the original text and the details of a question, which are what a person's answer is based on."""
    asked = decode(question)
    details = with_deep_stack(without_notes, asked["details"])
    return {"details": details, "question": asked.get("first_asked", asked["question"])}


def checksum_of_content(question: str) -> str:
    """Return a checksum of the question's original text and details.

    It is stored with the answer, so that a later run can tell whether the question has changed.
    """
    return checksum(with_deep_stack(partial(json.dumps, sort_keys=True), content(question)))


def _without_names(form: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in form.items() if key != "x-enum-varnames"}
