"""Decodes CSV files in Windows-1252, which Excel writes in Western Europe and the Americas.

A file does not name its code page, and every code page can decode almost any bytes. So this module checks
that each non-ASCII character appears where a Western language would use it. Files in other code pages fail
this check: `Dvořák` is decoded as `Dvoøák`, and `Иванов` as `Èâàíîâ`.

A file with only a few words of another language can still pass, so the caller prints a note that lists the
file's characters outside ASCII.
"""

from __future__ import annotations

import re
from typing import Final

_LETTER: Final = r"[^\W\d_]"
_CONSONANT: Final = "[b-df-hj-np-tv-xz]"

_EXPECTED: Final = (
    # These letters have the same bytes in the Central European code page, or their bytes are rare there. The
    # rule for á is stricter, because DOS uses its byte for ß.
    "[äöüßéíóúâîôëçàå]|(?<![aeo])á",
    # The bytes of these letters are common letters in the Central European code page, so the adjacent letters
    # must fit too.
    f"è(?={_CONSONANT}{{1,2}}e|s\\b)|ê(?=t\\b|t[ers]|[mnv]e|ch)|(?<=o)[ùû]|(?<=[aeo])ï|œ(?=u|il)",
    "ñ(?=[aeiouáéíóú])|ã(?=[oe])|õ(?=e)",
    f"(?<={_CONSONANT})[æø](?![aeiouyáéíóú])",
    # Other code pages use the bytes of these symbols for letters, so a symbol must not be part of a word.
    f"(?:(?<=m)[²³]|(?<=[\\dn.])[ºª]|[®™°])(?!{_LETTER})",
    f"(?<!{_LETTER})[€£¥¢§©±×÷¼½¾‰•·](?!{_LETTER})",  # noqa: RUF001
    f"(?<!{_LETTER})(?:[„‚¡µ°]|¿(?=[^?\\n]{{1,200}}\\?))",  # noqa: RUF001
    f"(?<!{_LETTER})[“”‘«»]|[“”‘«»](?!{_LETTER})|[’´–—…\xa0\xad]",  # noqa: RUF001
)

_UNEXPECTED: Final = re.compile(f"(?=[^\\0-\\x7f])(?!{'|'.join(_EXPECTED)})", re.IGNORECASE)

_OTHER_ALPHABET: Final = re.compile(r"(?i)(?![äöüß]+(?![à-ÿß]))(?:[à-ÿß]{3}|\b[à-ÿß]{2}\b)")
"""Matches a run of accented letters, which suggests a word in another alphabet, such as Cyrillic."""

_UTF_8: Final = re.compile(rb"\xef\xbb\xbf|[\xc2-\xc5\xd0\xd1][\x80-\xbf]|\xe2[\x80-\x84][\x80-\xbf]")
"""Matches UTF-8's byte order mark and its most common multi-byte characters.

A file that contains them but is not valid UTF-8 is damaged, or was joined from two files.
"""


def decode_windows_1252(content: bytes) -> str:
    r"""Return the text of a file that is not UTF-8, with `\n` for each `\r\n`.

    Raises:
        ValueError: It does not read like Western text. The message begins with "it", to follow the name of the file.
    """
    text = content.decode("cp1252", "replace")  # Each byte becomes one character, so the indexes match.
    if _UTF_8.search(content):
        why = "it mixes UTF-8 with another encoding"
    elif found := _UNEXPECTED.search(text) or _OTHER_ALPHABET.search(text):
        line = text.count("\n", 0, found.start()) + 1
        why = (
            f"line {line} has the byte 0x{content[found.start()]:02x}, whose meaning depends on the code page"
        )
    else:
        return text.replace("\r\n", "\n")
    raise ValueError(f'it is not UTF-8 text: {why}. Save it as UTF-8, which Excel calls "CSV UTF-8"')
