"""Live tables: the cursor and the scroll position stay with their rows, and only changed rows are drawn."""

import asyncio
from datetime import timedelta
from random import Random

from textual.events import Resize
from textual.geometry import Region, Size

from dura.monitor.format.cells import Name, cell
from dura.monitor.format.table import Column
from dura_tui.widgets.live_table import GHOST_SECONDS, LiveTable, Row
from tui.support.settling import settled
from tui.support.table_app import NOW, TableApp, drawn, rows, shown


def names(count: int) -> list[str]:
    return [f"task-{place:03d}" for place in range(count)]


def place(table: LiveTable[str]) -> tuple[str | None, str | None, int]:
    """The ghost, the key under the cursor, and how many rows there are."""
    return table.ghost, table.key, table.row_count


def labels(table: LiveTable[str]) -> list[str]:
    """The columns that are shown."""
    return [column.label for index, column in enumerate(table.all_columns) if table.width_of(index)]


def top(table: LiveTable[str]) -> str:
    return table.keys[int(table.scroll_y)]


async def test_the_cursor_follows_its_key_through_rows_that_come_go_and_move() -> None:
    dice = Random(11)
    async with shown(names(60)) as (table, pilot):
        table.move_to("task-030")
        await settled(pilot.app)
        keys = names(60)
        for step in range(60):
            others = [key for key in keys if key != "task-030"]
            dice.shuffle(others)
            del others[: dice.randrange(len(others) // 4 + 1)]
            keys = [f"new-{step}", *others]
            keys.insert(dice.randrange(len(keys)), "task-030")
            table.show_rows(rows(keys, f"v{step}"), NOW)
            assert table.key == table.record == "task-030"
            assert table.keys == tuple(keys)
            await settled(pilot.app)
            assert table.key == "task-030"
            assert int(table.scroll_y) <= table.cursor_row < int(table.scroll_y) + 11


async def test_columns_together_are_never_wider_than_the_table() -> None:
    app = TableApp()
    app.COLUMNS = (Column("KEY"), Column("VALUE"), Column("MORE", 8))
    async with app.run_test(size=(40, 12)) as pilot:
        table = app.query_one(LiveTable)
        await settled(pilot.app)
        table.show_rows([Row("1", (cell("short"), cell("long " * 20), cell("end")), "1")], NOW)
        await settled(pilot.app)
        assert sum(table.width_of(column) + 2 for column in range(3)) <= table.virtual_size.width


async def test_a_scrolled_list_keeps_its_top_row_while_rows_come_above() -> None:
    async with shown(names(60)) as (table, pilot):
        table.move_to("task-040")
        await settled(pilot.app)
        before, line = top(table), table.cursor_row - int(table.scroll_y)
        assert before != "task-000"
        table.show_rows(rows(["a", "b", "c", *names(60)]), NOW)
        await settled(pilot.app)
        assert (top(table), table.key) == (before, "task-040")
        table.show_rows(rows([key for key in names(60) if key not in ("task-000", "task-001", before)]), NOW)
        await settled(pilot.app)
        assert (table.key, table.cursor_row - int(table.scroll_y)) == ("task-040", line)


async def test_a_list_at_its_top_stays_at_its_top_while_the_cursor_is_in_sight() -> None:
    async with shown(names(60)) as (table, pilot):
        await pilot.press("j")
        table.show_rows(rows(["a", "b", "c", *names(60)]), NOW)
        await settled(pilot.app)
        assert (top(table), table.key) == ("a", "task-001")


def arrived(count: int) -> list[str]:
    """A list in which `count` rows have come so far, the newest first."""
    return [f"row-{place:03}" for place in reversed(range(count))]


async def test_a_list_shows_the_newest_row_until_somebody_moves_in_it_then_holds_still_and_says_so() -> None:
    async with shown(arrived(30)) as (table, pilot):
        for count in range(30, 60, 3):
            table.show_rows(rows(arrived(count)), NOW)
            await settled(pilot.app)
            assert drawn(pilot)[1][1:].startswith(f"row-{count - 1:03}")
            assert "above" not in drawn(pilot)[0]
        table.move_to("row-050")
        await settled(pilot.app)
        for count in range(60, 90, 3):
            table.show_rows(rows(arrived(count)), NOW)
            await settled(pilot.app)
            assert table.key == "row-050"
        assert any(line.startswith("▌row-050") for line in drawn(pilot))
        assert drawn(pilot)[0].endswith(f"▴ {table.scroll_offset.y} above")
        await pilot.press("g")
        await settled(pilot.app)
        for count in range(90, 120, 3):
            table.show_rows(rows(arrived(count)), NOW)
            await settled(pilot.app)
            assert drawn(pilot)[1][1:].startswith(f"row-{count - 1:03}")


async def test_a_row_that_was_opened_is_found_again_however_many_have_come_since() -> None:
    async with shown(arrived(30)) as (table, pilot):
        await pilot.press("enter")
        table.show_rows(rows(arrived(80)), NOW)
        await settled(pilot.app)
        assert table.key == "row-029"
        assert any(line.startswith("▌row-029") for line in drawn(pilot))


async def test_a_row_that_leaves_under_the_cursor_stays_as_a_ghost_and_then_goes() -> None:
    async with shown(names(5)) as (table, pilot):
        table.move_to("task-002")
        left = [key for key in names(5) if key != "task-002"]
        table.show_rows(rows(left), NOW)
        assert (table.ghost, table.key, table.record, table.row_count) == (
            "task-002",
            "task-002",
            "task-002",
            5,
        )
        table.show_rows(rows(left), NOW + timedelta(seconds=GHOST_SECONDS))
        assert place(table) == ("task-002", "task-002", 5)
        table.show_rows(rows(left), NOW + timedelta(seconds=GHOST_SECONDS + 1))
        await settled(pilot.app)
        assert place(table) == (None, "task-003", 4)


async def test_a_ghost_goes_as_soon_as_the_cursor_leaves_it_and_revives_if_its_row_returns() -> None:
    async with shown(names(5)) as (table, pilot):
        left = names(5)[1:]
        table.show_rows(rows(left), NOW)
        assert place(table) == ("task-000", "task-000", 5)
        table.show_rows(rows(names(5)), NOW)
        assert place(table) == (None, "task-000", 5)
        table.show_rows(rows(left), NOW)
        await pilot.press("j")
        table.show_rows(rows(left), NOW)
        assert place(table) == (None, "task-001", 4)


async def test_only_rows_that_differ_are_repainted() -> None:
    async with shown(names(8)) as (table, pilot):
        regions: list[Region] = []
        refresh = table.refresh

        def spy(*given: Region, **options: bool) -> LiveTable[str]:
            regions.extend(given or [table.region])
            refresh(*given, **options)
            return table

        table.refresh = spy  # type: ignore[method-assign]
        changed = rows(names(8))
        changed[3] = Row("task-003", (cell("task-003"), cell("other"), cell("more")), "task-003")
        table.show_rows(changed, NOW)
        await settled(pilot.app)
        assert [region.height for region in regions] == [1]
        regions.clear()
        table.show_rows(changed, NOW)
        await settled(pilot.app)
        assert regions == []


async def test_columns_come_and_go_with_the_width_and_the_cursor_stays() -> None:
    async with shown(names(30)) as (table, pilot):
        table.move_to("task-020")
        await settled(pilot.app)
        assert labels(table) == ["KEY", "VALUE", "MORE"]
        await pilot.resize_terminal(40, 12)
        assert labels(table) == ["KEY", "VALUE"]
        assert table.key == "task-020"
        assert table.virtual_size.width <= 40


async def test_the_columns_are_those_of_the_last_of_many_sizes() -> None:
    dice = Random(7)
    async with shown(names(30)) as (table, pilot):
        for _ in range(25):
            sizes = [Size(dice.choice((40, 59, 62, 80, 200)), dice.choice((5, 12))) for _ in range(3)]
            for size in sizes:
                pilot.app.post_message(Resize(size, size))
                for _ in range(dice.randrange(4)):
                    # As much as one task does between two of its waits, or a frame.
                    await asyncio.sleep(dice.choice((0, 0, 0.01)))
            await settled(pilot.app)
            assert pilot.app.size == table.outer_size == sizes[-1]
            assert len(labels(table)) == (3 if sizes[-1].width >= 62 else 2)
            assert table.virtual_size.width == sizes[-1].width - 2


async def test_an_empty_list_says_what_it_would_hold() -> None:
    async with shown([]) as (table, pilot):
        table.show_rows([], NOW)
        await settled(pilot.app)
        lines = [strip.text for strip in pilot.app.screen._compositor.render_strips()]
        assert lines[len(lines) // 2].strip() == "Nothing here.", lines
        assert table.key is None
        table.show_rows(rows(["a"]), NOW)
        assert table.key == "a"


async def test_text_that_looks_like_markup_is_shown_as_it_is() -> None:
    async with shown([]) as (table, pilot):
        table.show_rows(rows(["[bold red]x[/]", "[/nope]", "[@click=app.bell]y[/]"], "[b]"), NOW)
        await settled(pilot.app)
        shown_text = "\n".join(strip.text for strip in pilot.app.screen._compositor.render_strips())
        for words in ("[bold red]x[/]", "[/nope]", "[@click=app.bell]y[/]", "[b]"):
            assert words in shown_text


async def test_the_scroll_bar_goes_when_the_rows_shrink_to_fit_exactly() -> None:
    async with shown(names(30)) as (table, pilot):
        for count, has_bar in ((11, False), (12, True), (11, False)):
            table.show_rows(rows(names(count)), NOW)
            await settled(pilot.app)
            assert (table.show_vertical_scrollbar, table.vertical_scrollbar.display) == (has_bar, has_bar)


async def test_a_cut_name_differs_from_rows_that_are_out_of_sight() -> None:
    def event_rows(events: list[str]) -> list[Row[str]]:
        return [Row(each, (cell(Name(each)), cell("v"), cell("more")), each) for each in events]

    north, south = (f"shipment-cleared-by-customs-at-the-{port}-terminal" for port in ("north", "south"))
    async with shown([], size=(40, 8)) as (table, pilot):
        table.show_rows(event_rows([north, *names(30)]), NOW)
        await settled(pilot.app)
        assert "north" not in drawn(pilot)[1]
        table.show_rows(event_rows([north, *names(30), south]), NOW)
        await settled(pilot.app)
        assert "north" in drawn(pilot)[1]
        await pilot.press("end")
        await settled(pilot.app)
        assert "south" in drawn(pilot)[-1]
