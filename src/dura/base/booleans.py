"""Parses booleans as people type them and spreadsheets save them: `yes`, `off`, `1`, `TRUE`, `FALSCH`."""

from __future__ import annotations

from typing import Final

_EXACT: Final = {"yes": True, "y": True, "true": True, "no": False, "n": False, "false": False}

# A spreadsheet saves booleans in the language of its user, and pandas writes 1.0 in a column that has gaps.
_ALL: Final = {
    **_EXACT,
    **dict.fromkeys(("on", "t", "1", "1.0", "wahr", "vrai", "verdadero", "verdadeiro", "vero", "waar"), True),
    **dict.fromkeys(("off", "f", "0", "0.0", "falsch", "faux", "falso", "onwaar"), False),
}


def parse_boolean(text: str, *, exact: bool = False) -> bool:
    """Read a boolean, in any letter case.

    Args:
        text: The text.
        exact: Accept only `yes`, `y`, `true` and their opposites, because the text may also be a value of another type.

    Raises:
        ValueError: The text is not a boolean.
    """
    found = (_EXACT if exact else _ALL).get(text.strip().lower())
    if found is None:
        raise ValueError(f"{text!r} is neither yes nor no")
    return found


def is_boolean(text: str) -> bool:
    """Return whether `parse_boolean` reads the text."""
    return text.strip().lower() in _ALL
