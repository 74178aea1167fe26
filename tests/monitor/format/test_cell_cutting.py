"""A cell that is too long keeps what distinguishes it from the other rows, on the screen and when printed."""

from collections.abc import Callable, Sequence

import pytest
from rich.cells import cell_len
from rich.text import Text

from dura.monitor import Monitor
from dura.monitor.format.cells import Cell, Name, cell, plain
from dura.monitor.format.clipping import cut_cell, names_in
from dura.monitor.format.print_tables import Page
from dura.monitor.format.table import Column, Table
from dura.records import Want
from support.stores.clocks import ManualClock
from support.stores.stores import Address

PORTS = "north", "south"
NORTH, SOUTH = (f"shipment-cleared-by-customs-at-the-{port}-terminal" for port in PORTS)

Print = Callable[[Sequence[Column], Sequence[str]], list[str]]


def cut(cells: Sequence[Cell], column: Column, width: int) -> list[str]:
    names = frozenset(name for each in cells for name in names_in(each, column))
    return [plain(cut_cell(each, column, width, names, cells)) for each in cells]


@pytest.mark.parametrize(
    ("column", "before", "kind", "after"),
    [
        (Column("TASK", named=True), (), str, cell(" page=7")),
        (Column("KEY", middle=True), cell("key "), str, ()),
        (Column("NEXT"), cell("for "), Name, ()),
        (Column("NEXT", keeps_end=True), cell("for "), Name, cell(" times out in 2h")),
    ],
    ids=["named", "middle", "marked", "keeps_end"],
)
def test_a_name_keeps_the_word_that_differs_in_every_kind_of_column(
    column: Column, before: Cell, kind: type[str], after: Cell
) -> None:
    shown = cut([(*before, (kind(name), ""), *after) for name in (NORTH, SOUTH)], column, 36)
    for port, text in zip(PORTS, shown, strict=True):
        assert text.startswith(f"{plain(before)}ship")
        assert port in text
        assert text.endswith(plain(after))
        assert len(text) <= 36


def test_only_names_decide_what_other_names_keep() -> None:
    pieces = ("first", ""), (Name("marked"), ""), ("last", "")
    assert names_in(pieces, Column("")) == ["marked"]
    assert names_in(pieces, Column("", middle=True)) == ["marked", "last"]
    assert names_in(pieces, Column("", named=True)) == ["first"]


def test_a_sentence_is_not_cut_as_a_name() -> None:
    sentence = "the server has refused the connection on port 5432"
    assert cut([cell(sentence), cell(Name(NORTH))], Column("FAILURE"), 20)[0] == sentence


def test_a_cell_of_one_piece_has_no_end_to_keep() -> None:
    assert "north" in cut([cell(Name(NORTH)), cell(Name(SOUTH))], Column("NEXT", keeps_end=True), 24)[0]


def test_a_name_that_fits_before_a_countdown_stays_whole() -> None:
    pieces = (Name("approve_the_refund"), ""), (" now", ""), (" times out in 2h", "")
    assert cut([pieces], Column("NEXT", keeps_end=True), 30)[0].startswith("approve_the_refund now")


@pytest.fixture
def printed(
    path: Address,
    engine: object,
    clock: ManualClock,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> Print:
    """Return a function that prints a table to a terminal of 40 columns, and returns its lines."""
    with Monitor(path, clock=clock) as monitor:
        snapshot = monitor.snapshot(Want())
    for name, value in {"FORCE_COLOR": "1", "TERM": "xterm", "COLUMNS": "40"}.items():
        monkeypatch.setenv(name, value)

    def print_table(columns: Sequence[Column], records: Sequence[str]) -> list[str]:
        table = Table(title="", records=lambda _: records, key=str, empty="", columns=tuple(columns))
        Page().table(table, snapshot)
        return Text.from_ansi(capsys.readouterr().out).plain.splitlines()

    return print_table


@pytest.mark.parametrize("named", [False, True])
def test_a_printed_name_keeps_the_word_that_differs(printed: Print, named: bool) -> None:
    column = Column("EVENT", cell=lambda name, _: cell(Name(name)), named=named)
    _, north, south = printed([column, Column("BY", cell=lambda *_: cell("customs"))], [NORTH, SOUTH])
    assert ("north" in north, "south" in south) == (True, True)
    assert north.endswith("  customs")


def test_printed_columns_line_up_after_cut_short_and_wide_cells(printed: Print) -> None:
    columns = (
        Column("FAILURE", cell=lambda text, _: cell(text)),
        Column("SIZE", 4, cell=lambda text, _: cell(str(len(text))), right=True),
        Column("BY", 7, cell=lambda *_: cell("customs")),
    )
    header, *lines = printed(columns, ["refused " * 20, "short", "注文" * 40, "x" * 25])
    assert header.split() == ["FAILURE", "SIZE", "BY"]
    assert header.endswith("BY")
    assert [line[-16:] for line in lines[:2]] == ["…   160  customs", "      5  customs"]
    assert {cell_len(line) for line in lines} == {40}
    assert ["…" in line for line in lines] == [True, False, True, False]


def test_a_printed_name_that_fits_stays_whole_beside_one_that_is_cut(printed: Print) -> None:
    column = Column("NEXT", cell=lambda name, _: ((Name(name), ""), (" times out in 2h", "")), keeps_end=True)
    _, long, short = printed([column], [NORTH, "approve_the_whole_refund"])
    assert ("…" in long, short) == (True, "approve_the_whole_refund times out in 2h")


def test_a_lease_that_is_cut_to_one_unit_leaves_the_other_room_to_its_step():
    step = (("download_the_catalogue", ""), (" lease ends in 1m 30s", ""))
    [shown] = cut([step], Column("NEXT", keeps_end=True), 20)
    assert (len(shown), shown[-10:]) == (20, " lease 1m ")
