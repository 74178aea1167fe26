"""Both programs print lists alike: on a terminal with the columns that fit, in a pipe with all of them."""

import pytest

from dura import DurableEngine
from dura.cli import main as dura
from dura.monitor.format.print_tables import _all_widths, _fitting_widths
from dura.monitor.format.table import Column
from dura.monitor.lists.tasks.tasks import TASKS
from dura_tui.cli import main as dura_tui
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import fill


@pytest.mark.parametrize("view", ["tasks", "leases", "sleeping", "events", "state"])
def test_both_programs_print_the_same_list(
    path: Address, clock: ManualClock, capsys: pytest.CaptureFixture[str], view: str
) -> None:
    engine = DurableEngine(path, clock=clock)
    fill(engine)
    engine.close()
    assert dura([view, str(path)]) == 0
    one = capsys.readouterr().out.splitlines()[0]
    assert dura_tui(["--once", "--view", view, str(path)]) == 0
    assert one in capsys.readouterr().out.splitlines()


def widths(room: int, *columns: Column, needed: tuple[int, ...]) -> dict[int, int]:
    return _fitting_widths(columns, needed, _all_widths(columns, needed), room)


def test_a_narrow_terminal_has_the_most_important_columns() -> None:
    columns = (
        Column("ID", 8, min_width=100, always_printed=True),
        Column("TASK"),
        Column("QUEUE", 14, min_width=120),
    )
    assert widths(60, *columns, needed=(8, 30, 7)) == {0: 8, 1: 30, 2: 7}
    assert widths(40, *columns, needed=(8, 30, 7)) == {0: 8, 1: 21, 2: 7}
    assert widths(30, *columns, needed=(8, 30, 7)) == {0: 8, 1: 20}


def test_a_column_without_anything_in_it_takes_no_room() -> None:
    assert widths(80, Column("TASK"), Column("FAILURE"), needed=(10, 0)) == {0: 10}


@pytest.mark.parametrize("room", [20, 40, 80, 120, 400])
def test_no_printed_line_is_wider_than_the_terminal(room: int) -> None:
    for length in (1, 8, 40, 200):
        found = widths(room, *TASKS.columns, needed=(length,) * len(TASKS.columns))
        assert found
        assert sum(found.values()) + 2 * (len(found) - 1) <= room
