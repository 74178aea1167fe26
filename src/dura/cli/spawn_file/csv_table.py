"""Finds the separator, the header and the rows of the table in a CSV file that a spreadsheet has saved.

The header is the first row that names a parameter of the task, and the lines above it are a title. If the
parameters are unknown, it is the first row with several cells. A first line such as `sep=;` names the
separator. Otherwise the separator is the one with which the header names the most parameters.

A title or a row of data can contain a parameter's name by chance. If the rows around the header suggest that,
the file is refused. Such signs never choose another header. Likewise, rows that look like totals are only
reported and never skipped, since `Total` is also the name of a company.
"""

import csv
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, islice, pairwise
from typing import Final, NamedTuple

from dura.errors import InvalidValue

_SEPARATORS: Final = ",;\t|"

_MAX_SEARCHED_CHARS: Final = 100_000

_MAX_SEARCHED_ROWS: Final = 50
"""The header must be among so many non-empty lines at the start of the file."""

_ROWS_BELOW: Final = 5
"""The number of rows below the header that are compared with it."""


_MAX_CELLS: Final = 1_000_000
"""Maximum number of cells in one line. This bounds memory, since a short cell takes twenty times its text."""

_BYTE_ORDER_MARK: Final = "\ufeff"
"""In concatenated files, a byte order mark can appear at the start of each part."""

_LINE: Final = re.compile(r"[^\r\n]*(?:\r\n?|\n)|[^\r\n]+")

_QUOTED: Final = re.compile(r'"[^"]*"?')


_HINT: Final = re.compile(r'(?i)\ufeff?"?sep=([^"\r\n])"?[,;\t]*[\r\n]')

_INDEX: Final = re.compile(r"Unnamed: \d+(\.\d+)?")
"""Matches the heading that pandas gives to its unnamed index column when it reads its own CSV file."""

_IGNORED_IN_NAMES: Final = re.compile(r"[\s_\-()\[\]./\uff08\uff09]")
"""`Speed (km/h)`, which R writes as `Speed..km.h.`, names the parameter `speed_km_h`, but not `speed`."""

_DATE_OR_ADDRESS: Final = re.compile(r"\s*(?:\d{1,4}([-/.])\d\d?\1\d\d|[^\s@]+@|https?://)")

_NUMBER: Final = re.compile(r"\s*[-+]?\d[\d.,\s]*")


_TOTAL: Final = (
    r"(?:grand|sub|sous)?[- ]?(?:totals?|totaal|total[eit]|totales|totaux)|sum|summa|suma|somme|soma"
    r"|(?:gesamt|zwischen|end)?summe|(?:gesamt)?ergebnis|(?:ins)?gesamt|gesamtbetrag|eindtotaal"
    r"|i alt|yhteensä|razem|celkem|toplam|итого?|всего|[合総小總]計|[合总小]计|합계"
)

_LABEL: Final = re.compile(rf"(?i)\W*(?:{_TOTAL})(?:[\s:(*]|\Z)|.*\s(?:{_TOTAL})\W*\Z")
"""Matches a cell that begins or ends with a word for a total, such as `Total (EUR)` or `North Total`."""

_LAST_LABELS: Final = frozenset({"All", "Overall"})
"""Labels that mark a total only in the last row, as they are common values. pandas labels its totals `All`."""


_AMOUNT: Final = re.compile(r"\W*\d[\d\W]*")


class Record(NamedTuple):
    """A non-empty row of a CSV file. It spans several lines if a quoted cell contains line breaks."""

    line: int
    last_line: int
    text: str
    cells: list[str]


class Table:
    """The header of a CSV file, and the rows below it."""

    def __init__(self, text: str, parameters: Collection[str] | None) -> None:
        """Find the header. `parameters` has the names of the task's parameters, or is None if they are unknown.

        Raises:
            InvalidValue: No row names a parameter, or the header may be a title or a row of data.
        """
        self._text, self._parameters = text, parameters
        self._first_lines = list(lines_of(text[:_MAX_SEARCHED_CHARS]))
        self._spellings: dict[str, list[str]] = {}
        for parameter in parameters or ():
            self._spellings.setdefault(_folded(parameter), []).append(parameter)
        hint = _HINT.match(text)
        separators = hint[1] if hint else _SEPARATORS
        first_rows = {each: self._first_rows(each, skipped_lines=1 if hint else 0) for each in separators}
        candidates = [(each, row) for each, rows in first_rows.items() for row in rows if self._named(row)]
        if not candidates:
            raise InvalidValue(
                "it has no header. Above the rows, add a line that names the task's parameters: "
                f"{', '.join(parameters or ['it has none'])}"
            )
        self.separator, header = max(candidates, key=lambda candidate: self._rank(*candidate))
        title = [row for row in first_rows[self.separator] if row.line < header.line]
        if _filled(header.cells) == 1:
            self._refuse_title(header, separators)
        elif parameters is not None and len(self._named(header)) == 1:
            self._refuse_data(title, header)
        self.line = header.line
        self.names = self._names(header)
        """The name of each column: the matching parameter's name, else the heading, or "" if it has no heading."""
        self.shows_separator = bool(hint) or len(header.cells) > 1
        """False for a single column, whose separator is only assumed."""
        self.notes = (
            [f"line {header.line} is the header, and the lines above it are skipped"] if title else []
        )
        """Sentences that tell the user what was skipped or assumed."""
        self._is_padded = any(
            cell.startswith(" ") for cell in _QUOTED.sub('"', header.text).split(self.separator)
        )

    def rows(self) -> Iterator[Record]:
        """Yield the records below the header. Skip copies of the header and of `sep=;`, as in concatenated files.

        Raises:
            InvalidValue: A record cannot be parsed, or may be another header.
        """
        lines = islice(lines_of(self._text), self.line - 1, None)
        records = _records(lines, self.separator, self.line, is_padded=self._is_padded)
        header = above = next(records)
        glued = _BYTE_ORDER_MARK + header.text.rstrip()  # A header appended to a line without a line break.
        repeated = []
        for row, below in pairwise(chain(records, [None])):
            assert row is not None
            if _repeats(header, row):
                repeated.append(row.line)
            elif row.text.rstrip().endswith(glued, 1):
                raise InvalidValue(
                    f"line {row.line}: the line ends with a copy of the header row. Add a line break before "
                    "the header"
                )
            elif self._is_another_header(above, row, below or row):
                raise _two_headers(header, row)
            elif not ((hint := _HINT.match(row.text)) and hint[1] == self.separator):
                yield row
            above = row
        if repeated:
            self.notes.append(f"line {repeated[0]} repeats the header. Such lines are skipped")

    def cells(self, text: str) -> list[str]:
        """Return the cells in the text of a row. In a padded table, unquoted cells lose their outer spaces."""
        [row] = _records(lines_of(text), self.separator, 1, is_padded=self._is_padded)
        if not self._is_padded:
            return row.cells
        return [cell if '"' + cell.replace('"', '""') + '"' in text else cell.strip() for cell in row.cells]

    def _first_rows(self, separator: str, skipped_lines: int) -> list[Record]:
        """Return the record that begins at each of the first lines.

        A title need not be valid CSV, so a quote that it leaves open must not hide the lines below it.
        """
        starts = (
            line
            for line, text in enumerate(self._first_lines, 1)
            if line > skipped_lines and text.strip(f'{_SEPARATORS}" \r\n')
        )
        return [
            row for line in islice(starts, _MAX_SEARCHED_ROWS) for row in self._preview(separator, line, 1)
        ]

    def _preview(self, separator: str, line: int, count: int) -> list[Record]:
        """Return `count` records from `line` on, even if their quotes are misplaced."""
        lines = islice(self._first_lines, line - 1, None)
        return list(islice(_records(lines, separator, line, is_padded=True, strict=False), count))

    def _rank(self, separator: str, row: Record) -> tuple[int, ...]:
        """Return a sort key that is highest for the header and its separator.

        If several separators fit the same line, prefer one that gives the next rows as many cells.
        """
        count, width = len(self._named(row)), len(row.cells)
        below = self._preview(separator, row.last_line + 1, _ROWS_BELOW)
        fits = width > 1 and all(len(each.cells) == width for each in below)
        if self._parameters is None:
            return count > 1, -row.line, fits, count
        return -row.line, count, fits

    def _refuse_title(self, header: Record, separators: str) -> None:
        """Raise `InvalidValue` if a header with one cell has a row below it that looks like a wider header."""
        for separator in separators:
            for row, below in pairwise(self._preview(separator, header.last_line + 1, _ROWS_BELOW)):
                if _filled(row.cells) > 1 and (
                    self._named(row) or (_has_values(below) and not _has_values(row))
                ):
                    raise _two_headers(header, row)

    def _refuse_data(self, title: list[Record], header: Record) -> None:
        """Raise `InvalidValue` if a header that names only one parameter looks like a row of data."""
        [name] = self._named(header)
        said = (
            f"line {header.line}: this line contains the parameter name {name}, but looks like a row of data"
        )
        for row in title:
            # A row such as `Exported,2026-01-31` is a title, unless the header has values too.
            # The first cell does not count, since pandas leaves it empty in its header.
            if _filled(row.cells[1:]) >= _filled(header.cells[1:]) and (
                _has_values(header) or not _has_values(row)
            ):
                raise InvalidValue(
                    f"{said}. If line {row.line} is the header, name a column {name} there. "
                    f"If line {header.line} is the header, remove the lines above it"
                )
        # Numbers are no sign of data, because years are common headings.
        for below in self._preview(self.separator, header.last_line + 1, 1):
            if any(
                all(map(_DATE_OR_ADDRESS.match, pair))
                for pair in zip(header.cells, below.cells, strict=False)
            ):
                raise InvalidValue(
                    f"{said}. Add a header above the rows, or, if this line is the header, replace its dates "
                    "and addresses with column names"
                )

    def _is_another_header(self, above: Record, row: Record, below: Record) -> bool:
        """Return whether `row` looks like the header of a second table, or like the real one below a title."""
        names_as_many = False
        if self._parameters is not None:
            # Search the whole text first, which is much faster than examining each cell.
            folded = _folded(row.text)
            if not (any(each in folded for each in self._spellings) and (named := self._named(row))):
                return False
            names_as_many = len(named) >= len(set(self.names).intersection(self._parameters))
            if names_as_many and len(named) > 1:
                return True
        # The gaps are compared, because some files have an empty row after every row.
        is_apart = row.line - above.last_line > max(below.line - row.last_line, 1)
        return not _has_values(row) and sum((names_as_many, is_apart, _has_values(below))) >= 2

    def _names(self, row: Record) -> tuple[str, ...]:
        """Return the row's cells, with a heading such as `Order ID` replaced by its parameter, `order_id`."""
        headings = ("" if _INDEX.fullmatch(cell) else cell.strip() for cell in row.cells)
        matches = ((heading, self._spellings.get(_folded(heading), ())) for heading in headings)
        return tuple(found[0] if heading and len(found) == 1 else heading for heading, found in matches)

    def _named(self, row: Record) -> set[str]:
        """Return the parameters that a row names. If the parameters are unknown, every cell may be one."""
        names = set(self._names(row)) - {""}
        return names if self._parameters is None else names.intersection(self._parameters)


def lines_of(text: str) -> Iterator[str]:
    """Yield the lines with their line endings.

    Unlike `str.splitlines`, this does not split at characters that a JSON string may contain, such as U+2028.
    """
    return (line[0] for line in _LINE.finditer(text))


def lines_of_totals(rows: Iterable[tuple[int, Sequence[str]]]) -> Iterator[int]:
    """Yield the line numbers of the rows that contain a digit and whose first text cell is a label like `Total`.

    The last row also counts if it has only numbers, and leaves a column empty that has text in all rows
    above.
    """
    unnamed: int | None = None
    always_text: set[int] | None = None
    for line, cells in rows:
        filled = {index: bare for index, cell in enumerate(cells) if (bare := cell.strip())}
        texts = {index: cell for index, cell in filled.items() if not _AMOUNT.fullmatch(cell)}
        label = next(iter(texts.values()), "")
        unnamed = None
        if _LABEL.match(label[:100]) and re.search(r"\d", "".join(cells)):
            yield line
        elif always_text and (label in _LAST_LABELS if texts else always_text - filled.keys()):
            unnamed = line
        always_text = set(texts) if always_text is None else always_text & texts.keys()
    if unnamed is not None:
        yield unnamed


def _records(
    lines: Iterable[str], separator: str, line: int, *, is_padded: bool, strict: bool = True
) -> Iterator[Record]:
    """Yield the non-empty records in `lines`, of which the first has the number `line`.

    With `is_padded`, the spaces that follow a separator are skipped. With `strict`, a quoted cell must end
    with its closing quote.
    """
    taken: list[str] = []

    def take_lines() -> Iterator[str]:
        for text in lines:
            # Each further line of a record begins inside a quoted cell.
            if (
                len(text) > _MAX_CELLS
                and _QUOTED.sub("", f'"{text}' if taken else text).count(separator) > _MAX_CELLS
            ):
                raise InvalidValue(
                    f"line {line}: the row has more than {_MAX_CELLS:,} cells. Put each row on a line of its own"
                )
            taken.append(text)
            yield text if len(taken) > 1 else text.lstrip(_BYTE_ORDER_MARK)

    reader = csv.reader(take_lines(), delimiter=separator, skipinitialspace=is_padded, strict=strict)
    while (cells := _next_cells(reader, line)) is not None:
        if any(map(str.strip, cells)):
            yield Record(line, line + len(taken) - 1, "".join(taken), cells)
        line += len(taken)
        taken.clear()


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


def _two_headers(first: Record, second: Record) -> InvalidValue:
    return InvalidValue(
        f"line {second.line}: this line looks like a header, and so does line {first.line}. Remove any "
        "title above the header, and give each table a file of its own. If this line is data, use "
        "JSON Lines"
    )


def _repeats(heading: Record, row: Record) -> bool:
    """Return whether `row` repeats the header.

    Case and spacing are ignored, except in a single column, where such a variant may be a value.
    """
    if len(heading.cells) == 1 or len(heading.cells) != len(row.cells):
        return row.cells == heading.cells
    return all(_folded(one) == _folded(other) for one, other in zip(heading.cells, row.cells, strict=True))


def _has_values(row: Record) -> bool:
    return any(_NUMBER.fullmatch(cell) or _DATE_OR_ADDRESS.match(cell) for cell in row.cells)


def _folded(name: str) -> str:
    return _IGNORED_IN_NAMES.sub("", name).casefold()


def _filled(cells: list[str]) -> int:
    return sum(bool(cell.strip()) for cell in cells)
