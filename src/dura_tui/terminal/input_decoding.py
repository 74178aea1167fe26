"""Decodes a terminal's input for Textual's parser, and works around two problems of Textual's own decoding.

First, Textual's strict decoder ends the app at a byte that is not UTF-8, as in a legacy mouse report.

Second, a slow connection or tmux can deliver Escape together with the next key. The parser then reads the two
as a key with Alt, or drops Escape. So a "terminal has the focus" report, which has no effect, is inserted
between them.
"""

import codecs
import re
from collections.abc import Collection
from typing import Final

_AFTER_ESCAPE: Final = re.compile(r"(?<=\x1b)[^\x1b\[Obf\x7f]")
"""Matches the character after Escape, unless the two begin a longer sequence or move or delete by word."""

_HAS_FOCUS: Final = "\x1b[I"


class KeyDecoder:
    """An incremental UTF-8 decoder that tolerates invalid bytes, and separates Escape from the next key."""

    def __init__(self, assigned: Collection[str], term: str) -> None:
        """Create the decoder.

        Args:
            assigned: The keys that the settings assign. An Alt key among them is not split into Escape and a
                key.
            term: The value of the environment variable TERM.
        """
        self._assigned, self._term = assigned, term
        self._utf8 = codecs.getincrementaldecoder("utf-8")("replace")
        self._last = ""

    def decode(self, data: bytes, final: bool = False) -> str:
        before = self._last
        text = before + self._utf8.decode(data, final)
        self._last = text[-1:]
        return _AFTER_ESCAPE.sub(self._set_apart, text)[len(before) :]

    def _set_apart(self, found: re.Match[str]) -> str:
        key = found[0]
        with_alt = f"alt+shift+{key.lower()}" if key.isupper() else f"alt+{key}"
        is_shift_tab = key == "\t" and self._term.startswith("linux")
        return key if is_shift_tab or with_alt in self._assigned else _HAS_FOCUS + key
