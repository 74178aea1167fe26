"""Splits the text of a CSV file into records, one at a time.

A record is one row of the table. It spans several lines if a quoted cell contains line breaks.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from dura.errors import InvalidValue

SEPARATORS: Final = ",;\t|"

BYTE_ORDER_MARK: Final = "\ufeff"
"""The Unicode byte order mark. In concatenated files, it can appear at the start of each part."""

_FIRST_RECORDS: Final = 50
"""The number of non-empty records at the start of a file that are searched for the header."""

_MAX_HEADER_CHARS: Final = 100_000
"""Maximum length, in characters, of a record that may be the header."""

_MAX_CELLS: Final = 1_000_000
"""Maximum number of cells in one line. This bounds memory, since a short cell takes twenty times its text."""

_LINE: Final = re.compile(r"[^\r\n]*(?:\r\n?|\n)|[^\r\n]+")
_QUOTED_OR_NOT: Final = re.compile(r'"[^"]*"?|([^"]+)')


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A non-empty row of a CSV file, with its first and last line numbers, its raw text and its cells."""

    line: int
    last_line: int
    text: str
    cells: list[str]


def lines_of(text: str) -> Iterator[str]:
    """Yield the lines with their line endings.

    Unlike `str.splitlines`, this does not split at characters that a JSON string may contain, such as U+2028.
    """
    return (line[0] for line in _LINE.finditer(text))


def first_records(text: str, separators: Iterable[str] = SEPARATORS) -> dict[str, list[Record]]:
    """Parse the start of the file with each candidate separator, and return the first records by separator.

    A record is left out if, with another separator, its first line lies inside a multi-line quoted cell.
    """
    readings = {each: list(islice(_tolerant_records(text, each), _FIRST_RECORDS)) for each in separators}
    spans = [(each.line, each.last_line) for records in readings.values() for each in records]
    return {
        separator: [each for each in records if not any(first < each.line <= last for first, last in spans)]
        for separator, records in readings.items()
    }


def records_from(text: str, line: int, separator: str, *, is_padded: bool) -> Iterator[Record]:
    """Yield the non-empty records, starting at the line with the number `line`.

    Raises:
        InvalidValue: A quote is misplaced, or a line has too many cells. The message begins with the line
            number.
    """
    lines = islice(lines_of(text), line - 1, None)
    for first in lines:
        try:
            taken, cells = _parse(first, lines, separator, is_padded=is_padded)
        except csv.Error as error:
            raise InvalidValue(
                f"line {line}: a quoted cell has no closing quote at its end ({error}). Add the quote, "
                'and write "" for a quote inside a cell'
            ) from None
        except OverflowError:
            raise InvalidValue(
                f"line {line}: the row has more than {_MAX_CELLS:,} cells. Put each row on a line of its own"
            ) from None
        if any(map(str.strip, cells)):
            yield Record(line=line, last_line=line + len(taken) - 1, text="".join(taken), cells=cells)
        line += len(taken)


def cells_of(record: str, separator: str, *, is_padded: bool) -> list[str]:
    """Split the text of a record into cells. With `is_padded`, strip the spaces around unquoted cells."""
    lines = lines_of(record)
    _, cells = _parse(next(lines), lines, separator, is_padded=is_padded, strict=False)
    if not is_padded:
        return cells
    return [cell if '"' + cell.replace('"', '""') + '"' in record else cell.strip() for cell in cells]


def _tolerant_records(text: str, separator: str) -> Iterator[Record]:
    """Yield the non-empty records without raising on malformed CSV, for the search for the header.

    A line with a misplaced quote becomes a record by itself, since a title above the table need not be CSV. A
    very long record gets no cells.
    """
    line, start = 1, 0
    while found := _LINE.match(text, start):
        taken = [found[0]]
        cells: list[str] = []
        if found[0].strip(f"{SEPARATORS} \r\n"):
            rest = (each[0] for each in _LINE.finditer(text, found.end()))
            try:
                taken, cells = _parse(found[0], rest, separator, is_padded=True)
            except csv.Error:
                if len(found[0]) <= _MAX_HEADER_CHARS:
                    cells = cells_of(found[0], separator, is_padded=True)
            except OverflowError:
                pass
        record = "".join(taken)
        if len(record) > _MAX_HEADER_CHARS:
            yield Record(line=line, last_line=line + len(taken) - 1, text=taken[0][:100], cells=[])
        elif any(map(str.strip, cells)):
            yield Record(line=line, last_line=line + len(taken) - 1, text=record, cells=cells)
        line, start = line + len(taken), start + len(record)


def _parse(
    first: str, rest: Iterator[str], separator: str, *, is_padded: bool, strict: bool = True
) -> tuple[list[str], list[str]]:
    """Return the lines and the cells of the record that begins with the line `first`."""
    taken = [first]

    def lines() -> Iterator[str]:
        _check_width(first, separator)
        yield first.lstrip(BYTE_ORDER_MARK)
        for line in rest:
            _check_width(f'"{line}', separator)  # A continuation line always starts inside a quoted cell.
            taken.append(line)
            yield line

    before = csv.field_size_limit(2**31 - 1)  # This setting is process-wide, so it is restored below.
    try:
        cells = next(csv.reader(lines(), delimiter=separator, skipinitialspace=is_padded, strict=strict))
    finally:
        csv.field_size_limit(before)
    return taken, cells


def _check_width(line: str, separator: str) -> None:
    if len(line) > _MAX_CELLS and line.count(separator) > _MAX_CELLS:
        unquoted = (part[1] for part in _QUOTED_OR_NOT.finditer(line) if part[1])
        if sum(part.count(separator) for part in unquoted) > _MAX_CELLS:
            raise OverflowError
