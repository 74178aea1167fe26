"""All views can be opened, explained, filtered, sorted and left by keys. The tests take them from the registries."""

from unittest.mock import Mock

import pytest
from textual.widgets import Input

from dura import DurableEngine
from dura_tui.settings.view_registry import VIEW_SPECS, ViewSpec
from dura_tui.views.list_view import ListView
from support.processes.scheduling import scheduled
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import Screen, fill, monitor, running, says, table, text, tick, until, view

pytestmark = [pytest.mark.core, pytest.mark.sqlite]


async def opened(pilot: Screen, key: ViewSpec) -> None:
    await pilot.press(key.key)
    await until(pilot, lambda: view(pilot).id == key.name and view(pilot).snapshot is not None)


async def test_every_view_opens_explains_itself_and_is_filtered_sorted_left_and_come_back_to(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    engine.wake_task(shop.backed_off, actor="ann@desk")
    scheduled(engine)
    async with running(path, clock) as pilot:
        for key in VIEW_SPECS:
            await opened(pilot, key)
            await until(pilot, lambda: table(pilot).row_count > 0)

            await pilot.press("question_mark")
            await says(pilot, "Help", key.label, view(pilot).ABOUT[0].split()[0])
            await pilot.press("escape")
            assert len(pilot.app.screen_stack) == 1

            await (sorted_and_filtered if view(pilot).sorts else looked_for)(pilot)
            await opened(pilot, key)

            # Into whatever is under the cursor, and back by keys alone.
            await until(pilot, lambda: table(pilot).row_count > 0)
            await pilot.press("enter")
            assert monitor(pilot).trouble is None
            while len(pilot.app.screen_stack) > 1:
                await pilot.press("escape")
            await pilot.press("escape")
            await opened(pilot, key)
            assert all(len(line) <= 80 for line in text(pilot).splitlines())


async def sorted_and_filtered(pilot: Screen) -> None:
    """Sort the list by two columns, either way, and filter it until nothing is left."""
    shown = view(pilot)
    assert isinstance(shown, ListView)
    for place, name in enumerate(list(shown.sorts)[:2], 1):
        await pilot.press("s", str(place))
        assert shown.sort_now == name
        await pilot.press("S")
        assert shown.sort_now == f"-{name}"
    await pilot.press("s", "0")
    assert shown.sort_now == ""
    await pilot.press("slash", *"zzz", "enter")
    await until(pilot, lambda: shown.filter_now == "zzz" and shown.snapshot is not None)
    await until(pilot, lambda: table(pilot).row_count == 0)
    await pilot.press("escape")
    await until(pilot, lambda: shown.filter_now == "" and table(pilot).row_count > 0)


async def looked_for(pilot: Screen) -> None:
    """Where a view has no filter of that kind, `/` looks for a part of a name, or filters the tasks."""
    await pilot.press("slash")
    await until(pilot, lambda: isinstance(pilot.app.focused, Input))
    await pilot.press("escape")


async def test_a_key_that_a_view_has_no_use_for_is_answered(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fill(engine)
    async with running(path, clock) as pilot:
        for view_key, key, said in (
            ("1", "s", "cannot be sorted"),
            ("7", "S", "cannot be sorted"),
            ("5", "t", "has no chart"),
        ):
            await pilot.press(view_key, key)
            await says(pilot, f"✗ this view {said}")
        await pilot.press("S")
        await says(pilot, "✗ only a sort by column can be reversed; press s to choose a column")


async def test_a_second_without_a_change_lays_out_no_view_again(path, engine, clock, monkeypatch) -> None:
    fill(engine)
    async with running(path, clock, size=(200, 50)) as pilot:
        main = monitor(pilot).main
        for spec in VIEW_SPECS:
            await pilot.press(spec.key)
            with monkeypatch.context() as patch:
                patch.setattr(main, "_refresh_layout", laid_out := Mock())
                await tick(pilot, clock, 0)
            assert not laid_out.called, spec.name
