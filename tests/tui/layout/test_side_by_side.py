"""Wide screens can show the task under the cursor beside its list."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from dura import DurableEngine
from dura.base.display import short_id
from dura.records import Want
from dura_tui.app import DuraApp
from dura_tui.views import panes
from support.clocks import ManualClock
from support.stores import Address
from tui.harness import Screen, fill, go_to, monitor, running, says, table, text, until, view

pytestmark = pytest.mark.sqlite

WIDE = (160, 40)


@asynccontextmanager
async def side_by_side(path: Address, clock: ManualClock, size: tuple[int, int]) -> AsyncIterator[Screen]:
    async with running(path, clock, size=size) as pilot:
        await pilot.press("4")
        await says(pilot, "F side by side")
        await pilot.press("F")
        yield pilot


def beside(pilot: Screen) -> str:
    """What the right half of the screen shows."""
    return "\n".join(line[80:] for line in text(pilot).splitlines())


async def test_a_task_is_shown_beside_its_list_and_follows_the_cursor(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with side_by_side(path, clock, size=WIDE) as pilot:
        for task in (shop.failed, shop.pending):
            await go_to(pilot, "4", task)
            await until(pilot, lambda task=task: short_id(task) in beside(pilot))  # type: ignore[misc]
        assert "STATE" in text(pilot)
        assert view(pilot).id == "tasks"


async def test_only_the_task_on_which_the_cursor_rests_is_read(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    tasks = [engine.spawn_task(name="send", params=place).task_id for place in range(6)]
    async with side_by_side(path, clock, size=WIDE) as pilot:
        await go_to(pilot, "4", tasks[5])
        await until(pilot, lambda: short_id(tasks[5]) in beside(pilot))
        wanted: list[str | None] = []
        app = monitor(pilot)
        ask = app.store.feed.want

        def noted(want: Want) -> None:
            wanted.append(want.task_id)
            ask(want)

        monkeypatch.setattr(app.store.feed, "want", noted)
        app.main.action_view("tasks")
        for _ in range(5):
            view(pilot).query_one("LiveTable").action_move(1)  # type: ignore[attr-defined]
        await until(pilot, lambda: short_id(tasks[0]) in beside(pilot))
        assert set(wanted) == {tasks[5], tasks[0]}


async def test_enter_goes_into_the_task_and_escape_back_to_the_list(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with side_by_side(path, clock, size=WIDE) as pilot:
        await go_to(pilot, "4", shop.failed)
        await until(pilot, lambda: short_id(shop.failed) in beside(pilot))
        await pilot.press("enter")
        assert view(pilot).id == "detail"
        assert "STATE" in text(pilot)
        await pilot.press("j", "escape")
        assert view(pilot).id == "tasks"
        await pilot.press("tab")
        assert view(pilot).id == "detail"


async def test_a_task_whose_dialog_was_opened_before_the_cursor_rested_is_shown_beside_the_list(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(panes, "_FOLLOW_SECONDS", 2.0)  # Longer than it takes to open a dialog.
    shop = fill(engine)
    async with side_by_side(path, clock, size=WIDE) as pilot:
        await go_to(pilot, "4", shop.pending)
        await until(pilot, lambda: short_id(shop.pending) in beside(pilot))
        await pilot.press("p")  # Now only what is asked for is read.
        table(pilot).move_to(shop.failed)
        await pilot.press("R")
        await says(pilot, "rerun from step load")
        await until(pilot, lambda: not monitor(pilot).main.panes.is_following)
        await pilot.press("escape", "enter")
        await until(pilot, lambda: "catalog.py:12" in beside(pilot) and table(pilot).keys)


async def test_a_dialog_for_the_task_beside_the_list_knows_it_at_once(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with side_by_side(path, clock, size=WIDE) as pilot:
        await go_to(pilot, "4", shop.failed)
        await until(pilot, lambda: "row 7 has no price" in beside(pilot))
        await pilot.press("p", "R")
        await says(pilot, "rerun from step load")


async def test_a_screen_that_becomes_narrow_gives_an_open_task_all_its_room(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with side_by_side(path, clock, size=WIDE) as pilot:
        await go_to(pilot, "4", shop.failed)
        await until(pilot, lambda: short_id(shop.failed) in beside(pilot))
        await pilot.resize_terminal(100, 30)
        await until(pilot, lambda: view(pilot).size.width == 100)
        await pilot.press("enter")
        await says(pilot, "RUNS")
        assert "NOW" not in text(pilot)
        await pilot.resize_terminal(*WIDE)
        await says(pilot, "NOW")


async def test_views_without_tasks_have_the_whole_screen(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fill(engine)
    async with side_by_side(path, clock, size=WIDE) as pilot:
        await pilot.press("4")
        await until(pilot, lambda: "params" in beside(pilot))
        await pilot.press("0")
        await until(pilot, lambda: "params" not in beside(pilot))
        assert isinstance(pilot.app, DuraApp)
        assert view(pilot).size.width == WIDE[0]


async def test_a_task_can_fill_the_screen_until_the_key_is_pressed_again_or_it_is_left(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with side_by_side(path, clock, size=(200, 40)) as pilot:
        await go_to(pilot, "4", shop.failed)
        for key in ("F", "escape"):
            await says(pilot, "F fill screen")
            await pilot.press("F")
            await says(pilot, "F show list", short_id(shop.failed))
            assert (view(pilot).id, view(pilot).outer_size.width) == ("detail", 200)
            await pilot.press(key)
            await says(pilot, "STATE", "STEPS")
            assert table(pilot).key == shop.failed
