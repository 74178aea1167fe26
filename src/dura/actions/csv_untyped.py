"""Reads a CSV column whose parameter has no type, either all as JSON values or all as text.

Read cell by cell, the versions `3.10` and `3.9.2` would become the number 3.1 and a string.
"""

from __future__ import annotations

import re
from collections import Counter
from enum import Enum, auto
from functools import cached_property
from typing import Any, Final

from dura.errors import InvalidValue
from dura.stored_json.typed_json import InvalidJson, read_json

_MAY_BE_JSON: Final = re.compile(r'[-\d"\[{]|null\Z|(?i:true|false)\Z')
"""Rules out most text, for which the decoder's error would be slow."""

_MAX_SHOWN_CHARS: Final = 40

_ADVICE: Final = "Give the parameter a type and restart a worker, or use JSON Lines"


class _Kind(Enum):
    TEXT = auto()
    VALUE = auto()
    REWRITTEN_NUMBER = auto()
    """A number that would be written differently once it is read, such as `3.10` or `12e3`."""


class UntypedColumn:
    """Scans all filled cells of one column, and then reads each."""

    def __init__(self, name: str, *, is_secret: bool) -> None:
        self._name, self._is_secret = name, is_secret
        self._has_only_digits = True
        self._counts: Counter[bool] = Counter()
        self._first: dict[bool, str] = {}
        """`_counts` and `_first` have the number of cells and the first cell, by whether they are text."""

    def scan(self, cell: str) -> None:
        """Take note of a filled cell, which has no spaces around it."""
        is_text = _kind(cell) is _Kind.TEXT
        self._counts[is_text] += 1
        self._first.setdefault(is_text, cell)
        self._has_only_digits &= cell.isascii() and cell.isdigit()

    @cached_property
    def is_text(self) -> bool:
        """Whether most cells are text, or all are digits and one has a leading zero, which JSON forbids."""
        if self._has_only_digits:
            return True in self._counts
        return self._counts.most_common(1)[0][0]

    def read(self, cell: str) -> Any:
        """Return the value of a filled cell.

        Raises:
            InvalidValue: The cell is unlike most of its column, or is a number that would change.
        """
        if self.is_text and (self._has_only_digits or len(self._counts) == 1):
            return cell
        kind = _kind(bare := cell.strip())
        if (kind is _Kind.TEXT) != self.is_text:
            this, others = ("a JSON value", "text") if self.is_text else ("text", "JSON values")
            example = "" if self._is_secret else f" such as {self._shown(self._first[self.is_text])}"
            raise InvalidValue(
                f"{self._name} has no type, and {self._shown(bare)} is {this} in a column of {others}{example}. "
                f"{_ADVICE}"
            )
        if kind is _Kind.REWRITTEN_NUMBER:
            raise InvalidValue(
                f"{self._name} has no type, and {self._shown(bare)} may be text, since as a number it would be "
                f"written differently. {_ADVICE}"
            )
        return cell if self.is_text else _value(bare)

    def _shown(self, cell: str) -> str:
        if self._is_secret:
            return "this cell"
        return repr(cell if len(cell) <= _MAX_SHOWN_CHARS else f"{cell[:_MAX_SHOWN_CHARS]}…")


def _kind(cell: str) -> _Kind:
    if not _MAY_BE_JSON.match(cell):
        return _Kind.TEXT
    try:
        value = _value(cell)
    except InvalidJson:
        return _Kind.TEXT
    return _Kind.REWRITTEN_NUMBER if type(value) in (int, float) and repr(value) != cell else _Kind.VALUE


def _value(cell: str) -> Any:
    return read_json(cell.lower() if cell.lower() in ("true", "false") else cell)
