"""Formats stored text, counts and sizes for the terminal.

Names, payloads and errors can contain anything. `printable` escapes control characters, so that none of them
can move the cursor, change colours or hide what follows.
"""

import re
import unicodedata
from typing import Final

# These Unicode categories are control, format (bidirectional overrides, zero width), surrogate, private and
# unassigned characters, and line and paragraph separators. A terminal may act on them, drop them, or draw
# them at an unexpected width.
_UNPRINTABLE: Final = frozenset({"Cc", "Cf", "Cs", "Co", "Cn", "Zl", "Zp"})

_ORDINARY: Final = (
    # The three patterns match a regional flag, a keycap, and a variation selector or joiner after a visible
    # non-ASCII character.
    r"(?<=\U0001f3f4)[\U000e0030-\U000e007a]{3,7}\U000e007f"
    r"|(?<=[0-9#*])\ufe0f(?=\u20e3)"
    r"|(?<=[^\x00-\xa0\u180e\u2000-\u200f\ufe00-\ufe0f])(?:[\ufe00-\ufe0f]\u200d?|[\u180e\u200c\u200d])"
)
"""Matches invisible characters in positions where they are part of normal writing, and so need no escape.

Elsewhere, they could make two different names look the same.
"""

_DIRECTION_MARKS: Final = "\u061c\u200e\u200f"
"""Direction marks, which are normal in right-to-left text. Unlike overrides, they cannot reverse letters."""

_HINTS: Final = frozenset(f"\xad\u200b\u200c\u200d\u2060\ufeff{_DIRECTION_MARKS}")
"""Invisible layout hints, such as the soft hyphen. They can be dropped from prose without changing its meaning."""


def printable(text: str) -> str:
    r"""Return the text on one line, with control characters written as escapes such as `\x1b`."""
    if text.isascii() and text.isprintable():
        return text
    return "".join(printable_characters(text))


def printable_characters(text: str) -> list[str]:
    """Return what `printable` shows for each character: itself, an escape, or nothing."""
    shown = list(map(_escape, text))
    if not text.isascii():
        for found in re.finditer(_ORDINARY, text):
            if shown[found.start() - 1] == text[found.start() - 1]:
                shown[found.start() : found.end()] = found[0]
        if any(mark in text for mark in _DIRECTION_MARKS) and any(map(_is_right_to_left, text)):
            shown = [raw if raw in _DIRECTION_MARKS else each for raw, each in zip(text, shown, strict=True)]
    return shown


def printable_lines(text: str) -> list[str]:
    """Return the lines of a text, each `printable`; tabs become four spaces."""
    return [printable(line.replace("\t", "    ")) for line in text.replace("\r\n", "\n").split("\n")]


def prose_lines(text: str) -> list[str]:
    """Return the lines of a text that was written for people, such as a question.

    Unlike `printable_lines`, this escapes neither soft hyphens and the like, nor emoji that are newer than this Python.
    """
    lines = re.split(r"\r?\n|[\u2028\u2029]", text.replace("\t", "    ").strip("\r\n"))
    return ["".join(map(_in_prose, line, printable_characters(line))) for line in lines]


def folded(text: str) -> str:
    """Return multi-line prose as one printable line for a table cell, with `↵` at each line break."""
    if text.isascii() and text.isprintable():
        return text
    return " ↵ ".join(filter(None, map(str.strip, prose_lines(text))))


def _in_prose(character: str, shown: str) -> str:
    if shown == character or "\U0001f300" <= character <= "\U0001faff":
        return character
    return "" if character in _HINTS else shown


def _is_right_to_left(character: str) -> bool:
    return character.isalpha() and unicodedata.bidirectional(character) in ("R", "AL")


def _escape(character: str) -> str:
    if unicodedata.category(character) not in _UNPRINTABLE:
        # Drop a stray variation selector, which would only make the width in terminal cells wrong.
        return "" if "\ufe00" <= character <= "\ufe0f" else character
    return character.encode("unicode_escape").decode()


def common_prefix(texts: list[str]) -> str:
    """Return the longest common prefix of the strings. The list must not be empty."""
    first, last = min(texts), max(texts)
    return next((first[:index] for index, each in enumerate(first) if each != last[index]), first)


def short_id(identifier: str) -> str:
    """Return the last eight characters of an id, which are random; the first ones depend on the time."""
    return printable(identifier[-8:])


def number(count: int) -> str:
    """Format a count: `1,204`."""
    return f"{count:,}"


def plural(count: int, noun: str) -> str:
    """Format a count with its noun: `1 task`, `3 tasks`."""
    return f"{number(count)} {noun}" if count == 1 else f"{number(count)} {noun}s"


def size(count: int) -> str:
    """Format a number of bytes: `345 B`, `1.2 kB`, `64 MB`. Units are powers of 1000."""
    if count < 1000:
        return f"{count} B"
    value = float(count)
    for unit in ("kB", "MB", "GB"):
        value /= 1000
        if value < 999.5:
            return f"{value:.1f} {unit}" if value < 9.95 else f"{value:.0f} {unit}"
    return f"{value / 1000:.1f} TB"


def of_limit(value: int, limit: int | None) -> str:
    """Format a number with its limit: `2/5`, or `2` without one."""
    return str(value) if limit is None else f"{value}/{limit}"
