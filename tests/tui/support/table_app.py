"""An application that shows only a live table."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime

from textual.app import App, ComposeResult
from textual.pilot import Pilot

from dura.monitor.format.cells import cell
from dura.monitor.format.table import Column
from dura_tui.widgets.live_table import LiveTable, Row
from tui.support.settling import settled

NOW = datetime(2026, 1, 1, tzinfo=UTC)


class TableApp(App[None]):
    COLUMNS = (Column("KEY"), Column("VALUE", 8), Column("MORE", 8, min_width=60))

    def compose(self) -> ComposeResult:
        yield LiveTable[str](self.COLUMNS, empty="Nothing here.")


def rows(keys: list[str], value: str = "v") -> list[Row[str]]:
    return [Row(key, (cell(key), cell(value), cell("more")), key) for key in keys]


@asynccontextmanager
async def shown(
    keys: list[str], size: tuple[int, int] = (80, 12)
) -> AsyncIterator[tuple[LiveTable[str], Pilot[None]]]:
    app = TableApp()
    async with app.run_test(size=size) as pilot:
        table = app.query_one(LiveTable)
        await settled(pilot.app)
        table.show_rows(rows(keys), NOW)
        await settled(pilot.app)
        yield table, pilot


def drawn(pilot: Pilot[None]) -> list[str]:
    return [strip.text.rstrip() for strip in pilot.app.screen._compositor.render_strips()]
