"""Splits the text of a CSV file into records with `csv.reader`, and numbers their lines.

A record is one row of the table. It spans several lines if a quoted cell contains line breaks.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from dura.errors import InvalidValue

BYTE_ORDER_MARK: Final = "\ufeff"
"""In concatenated files, a byte order mark can appear at the start of each part."""

_MAX_CELLS: Final = 1_000_000
"""Maximum number of cells in one line. This bounds memory, since a short cell takes twenty times its text."""

_LINE: Final = re.compile(r"[^\r\n]*(?:\r\n?|\n)|[^\r\n]+")
_QUOTED: Final = re.compile(r'"[^"]*"?')


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A non-empty row of a CSV file, with its first and last line numbers, its raw text and its cells."""

    line: int
    last_line: int
    text: str
    cells: list[str]

    @property
    def filled(self) -> int:
        """The number of cells that are not blank."""
        return sum(bool(cell.strip()) for cell in self.cells)


def lines_of(text: str) -> Iterator[str]:
    """Yield the lines with their line endings.

    Unlike `str.splitlines`, this does not split at characters that a JSON string may contain, such as U+2028.
    """
    return (line[0] for line in _LINE.finditer(text))


def read_records(
    lines: Iterable[str], separator: str, *, line: int = 1, is_padded: bool, strict: bool = True
) -> Iterator[Record]:
    """Yield the non-empty records.

    Args:
        lines: The lines with their line endings.
        separator: The character between two cells.
        line: The number of the first line.
        is_padded: Whether to skip the spaces that follow a separator.
        strict: Whether a quoted cell must end with its closing quote.

    Raises:
        InvalidValue: A quote is misplaced, or a line has too many cells. The message begins with the line
            number.
    """
    taken: list[str] = []

    def take_lines() -> Iterator[str]:
        for text in lines:
            # Each further line of a record begins inside a quoted cell.
            if (
                len(text) > _MAX_CELLS
                and unquoted(f'"{text}' if taken else text).count(separator) > _MAX_CELLS
            ):
                raise InvalidValue(
                    f"line {line}: the row has more than {_MAX_CELLS:,} cells. Put each row on a line of its own"
                )
            taken.append(text)
            yield text if len(taken) > 1 else text.lstrip(BYTE_ORDER_MARK)

    reader = csv.reader(take_lines(), delimiter=separator, skipinitialspace=is_padded, strict=strict)
    while (cells := _next_cells(reader, line)) is not None:
        if any(map(str.strip, cells)):
            yield Record(line=line, last_line=line + len(taken) - 1, text="".join(taken), cells=cells)
        line += len(taken)
        taken.clear()


def unquoted(text: str) -> str:
    """Return the text with one quote in place of each quoted part."""
    return _QUOTED.sub('"', text)


def _next_cells(reader: Iterator[list[str]], line: int) -> list[str] | None:
    before = csv.field_size_limit(2**31 - 1)  # This setting is process-wide, so it is restored below.
    try:
        return next(reader, None)
    except csv.Error as error:
        raise InvalidValue(
            f"line {line}: a quoted cell has no closing quote at its end ({error}). Add the quote, "
            'and write "" for a quote inside a cell'
        ) from None
    finally:
        csv.field_size_limit(before)
