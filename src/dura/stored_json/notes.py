"""Adds and removes "notes": extra data in a JSON value that is needed to restore the Python value exactly.

For example, a note records which fields of a pydantic model were set. An object has its note under the key
`$dura`, and the text of a time has suffixes ("tags") such as `[_dura-fold=1]`.

A note is only added where it is needed, and changes nothing around it. So `without_notes` returns the JSON
that releases without notes stored for the same value, which lets comparisons recognise those older values.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, Final

Note = dict[str, Any]

_KEY: Final = "$dura"
_VALUE: Final = "$value"
_TAG: Final = re.compile(r"\[_dura-(\w+)=([^]]*)]")
"""Matches a tag such as `[_dura-fold=1]` at the end of a time. The syntax follows the suffixes of RFC 9557."""


def with_note(stored: Any, note: Note) -> Any:
    """Return the JSON value with `note` under the key `$dura`. A value that is not an object is wrapped in one."""
    if not note:
        return stored
    has_room = type(stored) is dict and _KEY not in stored and _VALUE not in stored
    return {**stored, _KEY: note} if has_room else {_VALUE: stored, _KEY: note}


def split_note(stored: Any) -> tuple[Any, Note]:
    """Separate a JSON value from the note that `with_note` added, and return both. The note may be empty."""
    if type(stored) is not dict or type(stored.get(_KEY)) is not dict:
        return stored, {}
    rest = stored.copy()
    note = rest.pop(_KEY)
    return rest.get(_VALUE, rest), note


def with_tags(text: str, tags: dict[str, str]) -> str:
    """Append a suffix such as `[_dura-fold=1]` to the text of a time for each tag."""
    return text + "".join(f"[_dura-{name}={value}]" for name, value in tags.items())


def split_tags(text: str) -> tuple[str, dict[str, str]]:
    """Separate the text of a time from the tags that `with_tags` appended, and return both."""
    return (_TAG.sub("", text), dict(_TAG.findall(text))) if "[_dura-" in text else (text, {})


def may_have_notes(text: str) -> bool:
    """Whether `without_notes` may change the value of this JSON text."""
    return _KEY in text or "[_dura-" in text


def text_without_notes(text: str) -> str:
    """Return JSON text without dura's notes, for display. Text that is not valid JSON is returned unchanged."""
    if may_have_notes(text):
        with suppress(ValueError, RecursionError):
            return json.dumps(without_notes(json.loads(text)), ensure_ascii=False)
    return text


def without_notes(stored: Any) -> Any:
    """Return a copy of a JSON value without any of its notes."""
    stored = split_note(stored)[0]
    kind = type(stored)
    if kind is dict:
        return {split_tags(key)[0]: without_notes(item) for key, item in stored.items()}
    if kind is list:
        return [without_notes(item) for item in stored]
    return split_tags(stored)[0] if kind is str else stored
