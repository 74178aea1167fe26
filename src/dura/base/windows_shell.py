"""Quotes a word so that cmd.exe and PowerShell read it alike, since the user may paste it into either.

Both shells accept double quotes, and `""` inside them for one quote. Inside quotes, cmd.exe still expands
`%NAME%` and PowerShell expands `$NAME`, so the quotes are closed after such a sign: `--reason="costs $"5`.
Windows PowerShell 5.1 reads the words too, but does not pass a quote or an empty word on to a program.
"""

from __future__ import annotations

import re
from typing import Final

from dura.base.display import printable

MAX_LINE_CHARS: Final = 8191
"""Maximum length of a command line in characters. cmd.exe rejects a longer line."""

# PowerShell splits a word such as `-a.b` unless it is quoted.
_PLAIN: Final = re.compile(r"-*[\w-]+|[\w./\\][\w./\\:@+=-]*")

_OUTSIDE_QUOTES: Final = re.compile(r"((?<=\$)\w+|(?<=%)[^\W\d]\w*(?=.*[%:])|\\+\Z)")
"""Matches what must stay outside quotes: variable names, and final backslashes, which would escape the quote."""

_ONLY_POWERSHELL: Final = re.compile(r'[`\u201c-\u201e]|\$[$({?^:]|\\"')


def shared_quoting(option: str, value: str) -> str | None:
    """Return `option` followed by `value`, quoted so that cmd.exe and PowerShell both read it correctly.

    `option` is `--name=` or empty. Return None if no quoting works in both shells.
    """
    if _PLAIN.fullmatch(value):
        return option + value
    if printable(value) != value or _ONLY_POWERSHELL.search(value) or option + value == "--%":
        return None
    pieces = _OUTSIDE_QUOTES.split(value)
    if len(pieces) == 1:
        return option + _in_quotes(value)
    if not option:
        # If a word begins with a quote, PowerShell ends the word at the closing quote. So the word must begin
        # unquoted.
        if pieces[0] in ("$", "%") and len(pieces) == 3 and not value.endswith("\\"):
            return value[0] + _in_quotes(value[1:])
        if not (start := re.match(r"[\w./\\]*[\w./]", pieces[0])):
            return None
        option, pieces[0] = start[0], pieces[0][start.end() :]
    return option + "".join(
        each if place % 2 or not each else _in_quotes(each) for place, each in enumerate(pieces)
    )


def powershell_quoting(word: str) -> str:
    """Quote any word for PowerShell.

    This uses double quotes, because single quotes would let cmd.exe treat an `&` in the word as a command
    separator.
    """
    return _in_quotes("".join(map(_escaped, word)))


def portable_json(text: str) -> str:
    """Return equivalent JSON text in which the characters that cmd.exe and PowerShell read differently are escaped."""
    return re.sub(r'\\[\\"]|[$%`\u201c-\u201e]', lambda found: f"\\u{ord(found[0][-1]):04x}", text)


def _in_quotes(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'


def _escaped(character: str) -> str:
    if printable(character) != character:
        units = character.encode("utf-16-be", "surrogatepass").hex(" ", 2).split()
        return "".join(f"$([char]0x{unit})" for unit in units)
    return f"`{character}" if character in "`$\u201c\u201d\u201e" else character
