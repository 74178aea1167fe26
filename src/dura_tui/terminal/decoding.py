"""Prepares a terminal's bytes for Textual's parser.

Textual's strict decoder ends the app at a byte that is not UTF-8, as in a mouse report of the old form.

A slow line, or tmux, delivers Escape together with the next key. The parser reads the two as a key with Alt, or drops
Escape. So they are kept apart by a report that the terminal has the focus, which is true and has no effect.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Collection
from typing import Final

_AFTER_ESCAPE: Final = re.compile(r"(?<=\x1b)[^\x1b\[Obf\x7f]")
"""A character after Escape, unless the two begin a longer sequence, or move over or delete a word."""

_HAS_FOCUS: Final = "\x1b[I"


class KeyDecoder:
    """An incremental decoder of UTF-8."""

    def __init__(self, assigned: Collection[str], term: str) -> None:
        """Keys with Alt stay whole if they are `assigned`. `term` is the variable TERM."""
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
