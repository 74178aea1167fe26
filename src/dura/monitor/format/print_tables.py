"""Prints tables and name-value pairs for the `dura` command and `dura-tui --once`.

On a terminal, a table has the columns that fit, in colour and with short ids. In a pipe or a file it is plain
text with all columns, nothing cut, and full ids. Text from the store is never parsed as markup.
"""

import sys
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from dura.monitor.format.cells import FAINT, Cell, cell, plain
from dura.monitor.format.table import CellContext, Column, Table, widen
from dura.records import Snapshot
lazy from dura.monitor.format.clipping import cut_cell, names_in

_GAP: Final = "  "
_MIN_COLUMN_CELLS: Final = 20
"""Minimum width, in terminal columns, to which a table column without a fixed width is shrunk."""


def to_text(pieces: Cell) -> Text:
    """Convert a cell to `rich` text that is cut with an ellipsis if it does not fit."""
    text = Text(no_wrap=True, overflow="ellipsis", end="")
    for piece, style in pieces:
        text.append(piece, style or None)
    return text


def lines(cells: Sequence[Cell]) -> Text:
    """Join cells into one `rich` text, with one cell per line."""
    return Text("\n").join(map(to_text, cells))


def end_of_line(text: str) -> str:
    """As much of the end of a text as fits into one line of the terminal."""
    room = Console(stderr=True).width - 1
    text = text[-room:]
    while cell_len(text) > room:
        text = text[1:]
    return text


class Page:
    """Prints a command's output to stdout, piece by piece."""

    def __init__(self) -> None:
        self._console = Console(file=sys.stdout, highlight=False, markup=False, emoji=False)
        self._begun = False
        self.piped = not self._console.is_terminal
        """Whether stdout is a pipe or a file, and not a terminal."""

    def line(self, *pieces: tuple[str, str]) -> None:
        """Print a line of text, wrapped where the terminal ends."""
        self._begun = True
        text = Text.assemble(*pieces)
        text.rstrip()
        self._print(text, wrap=not self.piped)

    def lines(self, cells: Iterable[Cell]) -> None:
        for pieces in cells:
            self.line(*pieces)

    def heading(self, title: str, remark: str = "") -> None:
        """Begin a part of the page, after an empty line if it is not the first."""
        if self._begun:
            self.line()
        self.line((title, "bold"), (f"  {remark}" if remark else "", FAINT))

    def facts(self, pairs: Sequence[tuple[str, Cell]]) -> None:
        """Print names and values in two columns."""
        width = max(len(name) for name, _ in pairs)
        for name, value in pairs:
            self.line((f"{name:<{width}}{_GAP}", FAINT), *value)

    def block(self, lines: Iterable[str], style: str = "") -> None:
        """Print indented lines."""
        for line in lines:
            self.line((f"  {line}", style))

    def tables(self, tables: Sequence[Table[Any]], snapshot: Snapshot) -> None:
        """Print each table that has rows, under its title."""
        for table in tables:
            if table.records(snapshot):
                self.heading(table.title)
                self.table(table, snapshot)

    def table(self, table: Table[Any], snapshot: Snapshot) -> None:
        context = CellContext(snapshot, full_ids=self.piped)
        rows = [list(table.cells(record, context)) for record in table.records(snapshot)]
        needed = [
            max((cell_len(plain(row[place])) for row in rows), default=0)
            for place in range(len(table.columns))
        ]
        titled = [replace(column, label=column.title(context.now)) for column in table.columns]
        widths = _all_widths(titled, needed)
        if not self.piped:
            widths = _fitting_widths(titled, needed, widths, self._console.width)
        for place, width in widths.items():
            if needed[place] > width:
                _cut_cells(rows, place, table.columns[place], width)
        # Ids come first, where they are easy to copy.
        widths = dict(
            sorted(widths.items(), key=lambda item: (table.columns[item[0]].label != "ID", item[0]))
        )
        header = [
            cell(column.label if len(column.label) <= widths.get(place, 0) else "", "bold")
            for place, column in enumerate(titled)
        ]
        self._begun = True
        lines = [_line(row, table.columns, widths) for row in (header, *rows)]
        self._print(Text("\n").join(lines), wrap=False)

    def _print(self, text: Text, *, wrap: bool) -> None:
        # Write the output ourselves, because `rich` would exit the program on a broken pipe.
        with self._console.capture() as captured:
            self._console.print(text, soft_wrap=not wrap)
        self._console.file.writelines(captured.get().splitlines(keepends=True))


def _all_widths(columns: Sequence[Column], needed: Sequence[int]) -> dict[int, int]:
    """Return the width that each column needs to show everything, by column index."""
    return {place: max(needed[place], len(column.label)) for place, column in enumerate(columns)}


def _fitting_widths(
    columns: Sequence[Column], needed: Sequence[int], wanted: dict[int, int], room: int
) -> dict[int, int]:
    """Choose the most important non-empty columns that fit into the terminal, and return their widths by index."""
    widths: dict[int, int] = {}
    left = room + len(_GAP)
    for place in sorted(
        wanted, key=lambda place: (not columns[place].always_printed, columns[place].min_width)
    ):
        column = columns[place]
        least = min(max(needed[place], len(column.label)), column.width or _MIN_COLUMN_CELLS)
        if not needed[place]:
            continue
        if least + len(_GAP) > left:
            break
        widths[place] = least
        left -= least + len(_GAP)
    widen(widths, wanted, left)
    return widths


def _cut_cells(rows: Sequence[list[Cell]], place: int, column: Column, width: int) -> None:
    """Cut the cells in column `place` that are too long, as the monitor does."""
    names = frozenset(name for row in rows for name in names_in(row[place], column))
    for row in rows:
        if cell_len(plain(row[place])) > width:
            row[place] = cut_cell(row[place], column, width, names, ())


def _line(row: Sequence[Cell], columns: Sequence[Column], widths: dict[int, int]) -> Text:
    # Most cells fit, and need no `Text` of their own, which is slow to build.
    parts: list[str | Text | tuple[str, str]] = []
    for place, width in widths.items():
        if (spare := width - cell_len(plain(row[place]))) < 0:
            text = to_text(row[place])
            text.truncate(width, pad=True)
            parts += text, _GAP
        elif columns[place].right:
            parts += " " * spare, *row[place], _GAP
        else:
            parts += *row[place], " " * spare + _GAP
    line = Text.assemble(*parts)
    line.rstrip()
    return line
