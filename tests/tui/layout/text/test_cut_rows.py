"""A live table knows which of its cells are cut, and by which names, and the lines below it show them whole."""

import json
from types import SimpleNamespace

from dura.monitor.format.cells import Name, cell
from dura.monitor.format.table import Column
from dura_tui.widgets.live_table import LiveTable, Row
from dura_tui.widgets.title_and_footer import WholeRow
from tui.support.settling import settled
from tui.support.table_app import NOW, TableApp, drawn

NORTH, SOUTH = (f"shipment-cleared-by-customs-at-the-{port}-terminal" for port in ("north", "south"))


class CuttingApp(TableApp):
    COLUMNS = (Column("TASK", named=True), Column("EVENT"))

    def compose(self):
        yield from super().compose()
        yield WholeRow()


def row(key, task="ship", event="none", params=None):
    return Row(key, (cell(task), cell(Name(event))), SimpleNamespace(params=params))


async def show(pilot, *rows):
    table = pilot.app.query_one(LiveTable)
    await settled(pilot.app)
    table.show_rows(rows, NOW)
    await settled(pilot.app)
    return table


async def test_a_changed_name_changes_what_the_other_rows_keep():
    async with CuttingApp().run_test(size=(40, 8)) as pilot:
        for other, is_kept in ("none", False), (SOUTH, True), ("none", False):
            await show(pilot, row("1", event=NORTH), row("2", event=other))
            assert ("north" in drawn(pilot)[1]) == is_kept


async def test_a_row_that_has_left_still_decides_about_the_names_of_tasks_but_not_of_events():
    async with CuttingApp().run_test(size=(40, 8)) as pilot:
        await show(pilot, row("1", NORTH, NORTH), row("2", SOUTH, SOUTH))
        assert drawn(pilot)[1].count("north") == 2
        await show(pilot, row("1", NORTH, NORTH))
        assert ["north" in each for each in drawn(pilot)[1].split()[-2:]] == [True, False]


async def test_the_whole_row_has_the_cut_cells_and_the_parameters_once():
    params = json.dumps({"port": NORTH})
    async with CuttingApp().run_test(size=(40, 30)) as pilot:
        whole = pilot.app.query_one(WholeRow)

        async def words_below(*rows):
            whole.show(await show(pilot, *rows))
            return whole.text.split()

        assert await words_below() == []
        assert not whole.display
        whole.is_wanted = True
        assert "Nothing" in await words_below()
        for nothing in None, "null", "{}":
            assert "Nothing" in await words_below(row("1", params=nothing))
        assert await words_below(row("1", params="[7]")) == ["PARAMS", "[7]"]
        title, *lines = await words_below(row("1", event=NORTH))
        assert (title, "".join(lines)) == ("EVENT", NORTH)
        assert "PARAMS" not in await words_below(row("1", event=params, params=params))
        whole.show(None)
        assert not whole.display


async def test_the_whole_row_keeps_its_height_until_it_is_hidden_or_the_screen_changes():
    async with CuttingApp().run_test(size=(40, 12)) as pilot:
        whole = pilot.app.query_one(WholeRow)
        whole.is_wanted = True

        async def lines_below(event):
            whole.show(await show(pilot, row("1", event=event)))
            return whole.text.split("\n")

        long = await lines_below(NORTH * 9)
        assert (len(long), long[-1][-1]) == (4, "…")
        assert len(await lines_below("none")) == 4
        whole.show(None)
        assert len(await lines_below("none")) == 1
        await lines_below(NORTH * 9)
        await pilot.resize_terminal(40, 15)
        assert len(await lines_below("none")) == 1
