"""What a filter's `param:NAME=VALUE` looks for in stored JSON.

A filter that could test a hidden value would let its user confirm a guess, so such an entry is refused.
"""

import json
import re
from typing import Final, NamedTuple

from dura.errors import InvalidValue
from dura.redaction import Redaction
from dura.values.stored_json import encode

_LITERAL: Final = re.compile(r"true|false|null|-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:e[-+][0-9]+)?")
"""The JSON text of a value that is not a string, a list or an object."""


class Member(NamedTuple):
    """A name and a value of a JSON object, each as JSON text."""

    name: str
    value: str


def visible_members(entry: str, redaction: Redaction | None) -> list[Member]:
    """Return the ways in which `NAME=VALUE` can be written in stored JSON, without those that are hidden.

    The value is a string, and also a number, a boolean or null if it is spelled like one. Nothing is read from
    the store, so a refusal says nothing about what is stored.

    Raises:
        InvalidValue: The entry has no `=`, or `redaction` would hide this value of this parameter.
    """
    name, is_entry, value = entry.partition("=")
    if not is_entry:
        raise InvalidValue("param must be NAME=VALUE, as in param:client_id=1234")
    members = [
        Member(encode(name, "the search text"), encode(value, "the search text")),
        Member(json.dumps(name), json.dumps(value)),
    ]
    if _LITERAL.fullmatch(value):
        members += [Member(member.name, value) for member in members]
    if redaction is not None:
        objects = {member: f"{{{member.name}: {member.value}}}" for member in members}
        members = [member for member, text in objects.items() if redaction.json(text) == text]
    if not members:
        raise InvalidValue(
            f"the value of the parameter {name!r} may be secret: to filter by it, pass --reveal. "
            "If the command has no --reveal, set the environment variable DURA_SHOW='*'"
        )
    return list(dict.fromkeys(members))
