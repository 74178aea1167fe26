"""A widget learns its size, also if somebody asks for a size between a change and its layout."""

import pytest
from textual.app import App

from dura.monitor.format.cells import cell
from dura.monitor.format.table import Column
from dura_tui.dialogs.dialog import Backdrop
from dura_tui.terminal.diff_output import HoldingScreen
from dura_tui.widgets.live_table import LiveTable, Row
from tui.support.harness import text


@pytest.mark.parametrize("kind", [HoldingScreen, Backdrop])
async def test_a_table_that_is_measured_before_its_first_layout_shows_its_rows(kind, clock):
    table = LiveTable([Column("TIMELINE", fills=True)], empty="")
    table.display = False
    async with App().run_test() as pilot:
        await pilot.app.push_screen(screen := kind())
        await screen.mount(table)
        table.show_rows([Row("ask", (cell("Which hotel?"),), None)], clock())
        await pilot.pause()

        screen._compositor.update_widgets({table})  # As a frame does after a hidden widget was refreshed.
        table.display = True
        assert table.size.width == 80
        await pilot.pause()

        assert text(pilot).split() == ["TIMELINE", "Which", "hotel?"]
