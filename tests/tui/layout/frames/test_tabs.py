"""The tabs: all twelve are shown, and each stays in its place."""

from dataclasses import replace

import pytest
from rich.cells import cell_len

from dura import DurableEngine
from dura.monitor import Monitor
from dura.records import CountRow, Want
from dura_tui.settings.view_registry import VIEW_SPECS, VIEWS
from dura_tui.widgets.title_and_footer import tab_strip, tabs
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import running, says, text

pytestmark = pytest.mark.sqlite


def strip(size: tuple[int, int], active: str, count: str = "") -> str:
    counted = ("leases", "failures", "approvals")
    offered = tuple(replace(tab, count=count * (tab.name in counted)) for tab in tabs(None))
    return tab_strip(*size, offered, active).plain


def places(shown: str) -> list[tuple[int, int]]:
    """The row and the column of each tab."""
    lines, titles = shown.split("\n"), [f" {view.key} {view.label}" for view in VIEW_SPECS]
    return [next((y, line.index(title)) for y, line in enumerate(lines) if title in line) for title in titles]


@pytest.mark.parametrize(("width", "rows"), [(64, 3), (78, 3), (80, 2), (155, 2), (156, 1), (200, 1)])
def test_no_tab_moves_with_the_view_or_a_count(width: int, rows: int) -> None:
    first = places(strip((width, 24), "overview"))
    assert len({row for row, _ in first}) == rows
    for active in VIEWS:
        for count in ("", "1", "21", "99k"):
            shown = strip((width, 24), active, count)
            assert places(shown) == first
            assert all(cell_len(line.rstrip()) < width for line in shown.split("\n"))


@pytest.mark.parametrize(
    ("failed", "count"), [(0, ""), (999, "999"), (46_900, "46k"), (460_000, ".4M"), (12_300_000, "12M")]
)
def test_a_count_fits_its_room(path: Address, engine: DurableEngine, failed: int, count: str) -> None:
    with Monitor(path) as reader:
        row = CountRow(queue="default", name="ship", state="failed", count=failed)
        snapshot = replace(reader.snapshot(), counts=(row,))
    assert [tab.count for tab in tabs(snapshot) if tab.name == "failures"] == [count]


def test_the_tabs_of_empty_views_are_dimmed(path: Address, engine: DurableEngine) -> None:
    def bright() -> set[str]:
        with Monitor(path) as reader:
            snapshot = reader.snapshot(Want(waiting=True, workers=True))
        return {tab.name for tab in tabs(snapshot, judged=snapshot) if not tab.is_empty}

    assert bright() == {"overview"}
    engine.emit_event(event_name="ready", payload=None)
    assert bright() == {"overview", "events"}
    engine.set_state(namespace="feeds", key="cursor", value=2, actor="ann")
    assert bright() == {"overview", "events", "state", "audit"}
    engine.spawn_task(name="ship", params=None)
    assert bright() == {"overview", "events", "state", "audit", "tasks", "queues"}


async def test_the_tab_of_the_leases_counts_only_those_in_danger(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    started(engine, lease=60, name="load", params=None)
    started(engine, lease=600, name="ship", params=None)
    async with running(path, clock) as pilot:
        await pilot.press("5")
        assert "2 Leases  " in text(pilot)
        clock.advance(50)
        await pilot.press("r")
        await says(pilot, "2 Leases (1)")
