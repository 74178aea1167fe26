r"""Implements case-insensitive search for text in any script.

Neither SQLite nor PostgreSQL can do that by itself: both fold only ASCII letters, and neither knows that `ö`,
`o` with a combining mark, and JSON's `\u00f6` are the same. So the search text becomes a regular expression
that lists all spellings of each letter, in the syntax that Python and PostgreSQL share. The expression must
be matched with ASCII case folding switched on.
"""

import json
import re
from collections.abc import Sequence
from functools import lru_cache
from string import ascii_lowercase, ascii_uppercase
from typing import Final
from unicodedata import normalize

type Letter = tuple[str, ...]
"""The spellings of one letter. No two differ only in the case of ASCII letters."""

_ANYTHING: Final = ".*"

_LETTER: Final = re.compile(r"[sS]{2}|[iI]\u0307|.", re.DOTALL)

_ALIKE: Final = {
    spelling: group.split()
    for group in ("ss ß ẞ", "i ı İ i\u0307", "σ ς", "α ά", "ε έ", "η ή", "ι ί ϊ ΐ", "ο ό", "υ ύ ϋ ΰ", "ω ώ")  # noqa: RUF001
    for spelling in group.split()
}
"""Groups of letters that count as equal although case conversion does not map them to each other.

For example, Greek loses its accents in upper case.
"""

_SMALL_ASCII: Final = str.maketrans(ascii_uppercase, ascii_lowercase)


def contains(text: str, part: str, *, wildcard: bool = False) -> bool:
    """Return whether `text` contains `part`, ignoring case.

    With `wildcard`, a `part` that contains `*` is a pattern, and must match the whole text.
    """
    return any(search(expression(pieces), text) for pieces in readings(part, wildcard))


@lru_cache(64)
def readings(part: str, wildcard: bool = False) -> tuple[tuple[tuple[Letter, ...], ...], ...]:
    """Split a search text into letters, each with all its spellings.

    The result has one "reading" for the text as given, and a second if its NFC form differs. A reading is a
    tuple of pieces: the parts between the `*` if `wildcard` is true, or else the whole text.
    """
    return tuple(
        tuple(
            tuple(map(_spellings, _LETTER.findall(piece)))
            for piece in (form.split("*") if wildcard else [form])
        )
        for form in dict.fromkeys((part, normalize("NFC", part)))
    )


@lru_cache(64)
def expression(pieces: tuple[tuple[Letter, ...], ...]) -> str:
    """Return the regular expression for one item of `readings`.

    A single piece matches anywhere in a text. Several pieces, which come from a `*` pattern, must match the
    whole text.
    """
    found = _ANYTHING.join("".join(map(_any_spelling, piece)) for piece in pieces)
    return found if len(pieces) == 1 else rf"\A{found}\Z"


def search(pattern: str, text: str | bytes | None) -> bool:
    """Return whether a pattern from `expression` matches the text.

    The pieces between wildcards are searched for one after another, so that many `*` cannot cause slow
    backtracking.
    """
    if text is None:
        return False
    if isinstance(text, bytes):
        text = text.decode(errors="replace")
    position = 0
    for piece in _compiled(pattern):
        if (found := piece.search(text, position)) is None:
            return False
        position = found.end()
    return True


@lru_cache(4096)
def _spellings(letter: str) -> Letter:
    alike = {letter, letter.casefold(), *_ALIKE.get(letter.lower(), ())}
    cases = {case for each in alike for case in (each, each.lower(), each.upper(), each.title())}
    forms = {letter, *(normalize(form, case) for case in cases for form in ("NFC", "NFD"))}
    return tuple(sorted({form.translate(_SMALL_ASCII) for form in forms}))


def _any_spelling(letter: Letter) -> str:
    escapes = [json.dumps(spelling)[1:-1] for spelling in letter if not spelling.isascii()]
    literals = [re.sub(r"[!-/:-@\[-`{-~]", r"\\\g<0>", each) for each in (*letter, *escapes)]
    return literals[0] if len(literals) == 1 else f"(?:{'|'.join(literals)})"


@lru_cache(256)
def _compiled(pattern: str) -> Sequence[re.Pattern[str]]:
    return [re.compile(piece, re.IGNORECASE | re.ASCII) for piece in pattern.split(_ANYTHING)]
