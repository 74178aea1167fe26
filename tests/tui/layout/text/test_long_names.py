"""In every table, no text is cut while there is room for it, and names that differ never look the same."""

from datetime import timedelta
from itertools import combinations

import pytest
from rich.cells import cell_len

from dura.monitor.format.cells import plain
from dura_tui.settings.view_registry import VIEW_SPECS
from dura_tui.widgets.live_table import LiveTable
from support.processes.scheduling import scheduled
from tui.support.company import EVENTS, NAMES, QUEUES, fill_company
from tui.support.harness import caught_up, monitor, running, table, text, tick

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


def drawn_rows(shown):
    """Return the whole and the drawn text of each visible cell, by row and by column."""
    rows, lines, region = [], shown.screen._compositor.render_strips(), shown.content_region
    for y in range(shown.size.height):
        if (index := shown._row_at(y)) < 0:
            continue
        line, left, row = lines[region.y + y], region.x, {}
        cells = shown.rows[shown.keys[index]].cells
        if shown._spans(cells):
            continue
        for column, width in shown._widths.items():
            row[column] = plain(cells[column]), line.crop(left, left + width + 2).text.strip("▌ ")
            left += width + 2
        rows.append(row)
    return rows


def needless_cuts(shown, rows):
    """Yield each text that is cut although a column of its table has more width than it can use."""
    cut = [whole for row in rows for whole, drawn in row.values() if whole.strip() not in drawn]
    for index in rows[0] if cut else ():
        column = shown.all_columns[index]
        texts = [plain(row.cells[index]) for row in shown.rows.values() if not shown._spans(row.cells)]
        # A column keeps the width of its title, and what it reserves so that it does not move.
        kept = [len(plain(shown.heading)), column.reserved, column.width * column.right]
        if shown.width_of(index) > max(len(shown._titles[index]) + 1, *kept, *map(cell_len, texts)):
            yield f"{cut[0]!r} is cut, but the column {column.label!r} has room"


def twins(rows):
    """Yield each pair of cells with different names that are drawn alike."""
    for one, other in combinations(rows, 2):
        for (whole, drawn), (other_whole, other_drawn) in zip(one.values(), other.values(), strict=True):
            if drawn == other_drawn and any((name in whole) != (name in other_whole) for name in NAMES):
                yield f"{whole!r} and {other_whole!r} are both drawn as {drawn!r}"


def breaches(pilot):
    found = []
    for shown in monitor(pilot).main.query(LiveTable):
        if all(each.display for each in shown.ancestors_with_self) and (rows := drawn_rows(shown)):
            found += [*needless_cuts(shown, rows), *twins(rows)]
    return found[:1]


async def open_row(pilot, words):
    await pilot.press("5")
    shown = table(pilot)
    shown.move_to(next(key for key, row in shown.rows.items() if words in "".join(map(plain, row.cells))))
    await caught_up(pilot)
    await pilot.press("enter")


@pytest.mark.parametrize("size", [(80, 24), (200, 50)], ids=str)
async def test_both_rules_hold_in_every_view(path, engine, clock, size):
    fill_company(engine, clock)
    scheduled(engine)
    for queue in QUEUES:
        engine.pause_queue(queue, actor="ada")
        engine.resume_queue(queue, actor="ada")
    for event in EVENTS[2:]:
        engine.emit_event(event_name=event, payload=None, actor="ada")
    found = []
    async with running(path, clock, size=size) as pilot:
        for keys in [*(spec.key for spec in VIEW_SPECS), "6 colon g r o u p enter", "7 slash t e n enter"]:
            await pilot.press(*keys.split())
            found += breaches(pilot)
        for words in "acme", "1203", "=50":
            await open_row(pilot, words)
            found += breaches(pilot)
            await pilot.press("escape")
    assert not found, "\n".join(found)


async def test_columns_stay_in_place_when_the_longest_name_leaves_the_list(path, engine, clock):
    fill_company(engine, clock)
    longest = engine.spawn_task(
        name="remind", params=None, queue=f"{QUEUES[0]}-backlog", available_after=timedelta(hours=1)
    )
    async with running(path, clock, size=(200, 50)) as pilot:
        await pilot.press("4")
        shown = table(pilot)
        before = [shown.width_of(index) for index in range(len(shown.all_columns))]
        engine.cancel_task(longest.task_id)
        while "backlog" in text(pilot):
            await tick(pilot, clock, 1)
        assert [shown.width_of(index) for index in range(len(shown.all_columns))] == before
