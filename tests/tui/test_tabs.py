"""The tabs: if there is no room for all, the most important ones are shown, with whole words."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

import pytest
from rich.cells import cell_len

from dura import DurableEngine
from dura.monitor import Monitor
from dura.records import Want
from dura_tui.settings.view_specs import VIEW_SPECS, VIEWS
from dura_tui.views.tabs import ALWAYS_USED, tabs, used
from dura_tui.widgets.bars import tab_line
from support.claims import started
from support.clocks import ManualClock
from support.stores import Address
from tui.harness import ask, gone, header, monitor, running, says

pytestmark = pytest.mark.sqlite

COUNTS = {
    "leases": "10.0k+",
    "sleeping": "99.9k+",
    "tasks": "12.3M+",
    "failures": "46.0k+",
    "approvals": "9999+",
}


def strip(width: int, active: str, shown: Collection[str] = VIEWS) -> str:
    offered = [replace(tab, count=COUNTS.get(tab.name, "")) for tab in tabs(None, shown=shown)]
    return tab_line(width, offered, active).plain


@pytest.mark.parametrize("width", [40, 60, 80, 100, 120, 140, 200])
def test_the_strip_fits_and_names_the_view_in_front_in_a_whole_word(width: int) -> None:
    for active in VIEW_SPECS:
        line = strip(width, active.name)
        assert cell_len(line) <= width
        assert f" {active.key} {active.label} " in line
        left_out = any(view.label not in line for view in VIEW_SPECS)
        assert line.endswith(" v more") == left_out


@pytest.mark.parametrize("active", VIEWS)
def test_plain_counts_give_way_before_views_do_and_those_that_need_attention_stay(active: str) -> None:
    line = strip(90, active)
    assert " 7 Failures (46.0k+) " in line
    assert " 8 Approvals (9999+) " in line
    assert all(view.label in strip(160, active) for view in VIEW_SPECS)


def test_with_room_for_all_everything_is_counted() -> None:
    line = strip(200, "overview")
    assert all(f" {view.key} {view.label} " in line for view in VIEW_SPECS)
    assert all(count in line for count in COUNTS.values())


def test_views_without_a_use_are_left_out_until_somebody_goes_there() -> None:
    assert "Events" not in strip(200, "overview", ALWAYS_USED)
    assert strip(200, "overview", ALWAYS_USED).endswith(" v more")
    assert " 5 Events " in strip(200, "events", ALWAYS_USED)


def test_a_store_has_a_use_for_the_views_of_what_it_holds(path: Address, engine: DurableEngine) -> None:
    def views_used() -> set[str]:
        with Monitor(path) as monitor:
            return set(used(monitor.snapshot(Want(waiting=True))) - ALWAYS_USED)

    engine.emit_event(event_name="ready", payload=None)
    assert views_used() == {"events"}
    engine.set_state(namespace="feeds", key="cursor", value=1)
    assert views_used() == {"events"}
    engine.set_state(namespace="feeds", key="cursor", value=2, actor="ann")
    assert views_used() == {"events", "audit"}


async def test_the_tab_of_a_view_that_is_used_no_more_stays(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task = started(engine, name="ship", params=None)
    ask(engine, task, "Ship it?", {})
    async with running(path, clock, size=(140, 24)) as pilot:
        await says(pilot, "8 Approvals (1)")
        engine.cancel_task(task.task_id)
        await pilot.press("r", "1")
        await gone(pilot, "8 Approvals (1)")
        assert "8 Approvals" in header(pilot)
        await pilot.press("left_square_bracket")
        assert "0 Queues" in header(pilot)


async def test_the_leases_have_a_tab_on_a_small_screen_while_one_is_about_to_expire(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    started(engine, lease=60, name="load", params=None)
    ask(engine, started(engine, lease=300, name="ship", params=None), "Ship it?", {})
    async with running(path, clock, size=(76, 12)) as pilot:
        await says(pilot, "8 Approvals (1)", "0 Queues")
        assert "2 Leases" not in header(pilot)
        clock.advance(40)
        monitor(pilot).read_now()
        await says(pilot, "2 Leases", "8 Approvals (1)")
