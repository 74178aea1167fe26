"""Validates and encodes task metadata: short strings that a task carries and its children inherit."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dura.base.checks import check_name, check_text
from dura.base.reserved import NOTICE_OF, RESERVED
from dura.errors import UNREADABLE, InvalidValue, raised_by_dura
from dura.stored_json.codec import decode, encode

_MAX_KEYS: Final = 32
_MAX_KEY_CHARS: Final = 200
_MAX_VALUE_CHARS: Final = 2_000


def check_meta(meta: Mapping[str, str]) -> None:
    """Raise `InvalidValue` unless `meta` maps strings to strings, within the size limits and without reserved keys."""
    if not isinstance(meta, Mapping):
        raise InvalidValue(f"meta must be a dict of strings, not {type(meta).__name__}")
    advice = "Pass larger data as an argument of the task."
    if len(meta) > _MAX_KEYS:
        raise InvalidValue(f"meta has {len(meta)} keys, but the maximum is {_MAX_KEYS}. {advice}")
    for key, value in meta.items():
        if len(check_name(key, "a key of meta")) > _MAX_KEY_CHARS or key.startswith(RESERVED):
            raise InvalidValue(
                f"a key of meta must have at most {_MAX_KEY_CHARS} characters, and not begin with "
                f"{RESERVED!r}: {key[:50]!r}"
            )
        if not isinstance(value, str):
            raise InvalidValue(f"meta[{key!r}] must be a string, not {type(value).__name__}")
        if len(check_text(value, f"meta[{key!r}]")) > _MAX_VALUE_CHARS:
            raise InvalidValue(f"meta[{key!r}] is longer than {_MAX_VALUE_CHARS:,} characters. {advice}")


def meta_in(stored: str | None) -> dict[str, str]:
    """Decode a task's stored metadata. Return an empty dict if it is damaged, so that the task can still run."""
    try:
        found = decode(stored or None)
    except raised_by_dura(*UNREADABLE):
        return {}
    return found if isinstance(found, dict) else {}


def stored_meta(meta: Mapping[str, str], inherited: Mapping[str, str]) -> str | None:
    """Validate metadata and return it as JSON for the store, or None if it is empty.

    The key `NOTICE_OF`, which marks a notification task and its descendants, is always taken from
    `inherited`, so that a hook cannot add or remove it.
    """
    own = {key: value for key, value in meta.items() if key != NOTICE_OF}
    check_meta(own)
    if NOTICE_OF in inherited:
        own[NOTICE_OF] = inherited[NOTICE_OF]
    return encode(own, "meta") if own else None
