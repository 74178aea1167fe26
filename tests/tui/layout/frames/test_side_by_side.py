"""Wide screens can show the task under the cursor beside its list."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from dura import DurableEngine
from dura.base.text.display import short_id
from dura.records import Want
from dura_tui.views import panes
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import Screen, fill, go_to, monitor, running, says, table, text, until, view

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

WIDE = (160, 15)
"""So low that every list of several tasks is a long one."""


@asynccontextmanager
async def side_by_side(path: Address, clock: ManualClock, size: tuple[int, int]) -> AsyncIterator[Screen]:
    async with running(path, clock, size=size) as pilot:
        await pilot.press("5")
        if "F show task" in text(pilot):
            await pilot.press("F")
        await says(pilot, "F hide task")
        yield pilot


def beside(pilot: Screen) -> str:
    """What the right half of the screen shows."""
    return "\n".join(line[90:] for line in text(pilot).splitlines())


async def test_a_task_is_shown_beside_its_list_and_follows_the_cursor(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with side_by_side(path, clock, size=WIDE) as pilot:
        for task in (shop.failed, shop.pending):
            await go_to(pilot, "5", task)
            await until(pilot, lambda task=task: short_id(task) in beside(pilot))  # type: ignore[misc]
        assert "STATE" in text(pilot)
        await pilot.press("tab")
        assert view(pilot).id == "tasks"
        await pilot.press("enter")
        assert (view(pilot).id, view(pilot).outer_size.width) == ("detail", WIDE[0])
        await pilot.press("escape")
        await until(pilot, lambda: short_id(shop.pending) in beside(pilot) and "STATE" in text(pilot))
        await pilot.resize_terminal(100, 15)
        await until(pilot, lambda: view(pilot).size.width == 100)


async def test_only_the_task_on_which_the_cursor_rests_is_read(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    tasks = [engine.spawn_task(name="send", params=place).task_id for place in range(6)]
    async with side_by_side(path, clock, size=WIDE) as pilot:
        await go_to(pilot, "5", tasks[5])
        await until(pilot, lambda: short_id(tasks[5]) in beside(pilot))
        wanted: list[str | None] = []
        app = monitor(pilot)
        ask = app.store.feed.want

        def noted(want: Want) -> None:
            wanted.append(want.task_id)
            ask(want)

        monkeypatch.setattr(app.store.feed, "want", noted)
        monkeypatch.setattr(panes, "_FOLLOW_SECONDS", 0.2)
        app.main.action_view("tasks")
        for _ in range(5):
            view(pilot).query_one("LiveTable").action_move(1)  # type: ignore[attr-defined]
        await until(pilot, lambda: short_id(tasks[0]) in beside(pilot))
        assert set(wanted) == {tasks[5], tasks[0]}


async def test_a_task_whose_dialog_was_opened_before_the_cursor_rested_is_shown_beside_the_list(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = fill(engine)
    async with side_by_side(path, clock, size=WIDE) as pilot:
        await go_to(pilot, "5", shop.pending)
        await until(pilot, lambda: short_id(shop.pending) in beside(pilot))
        await pilot.press("p")  # Now only what is asked for is read.
        monkeypatch.setattr(panes, "_FOLLOW_SECONDS", 2.0)  # Longer than it takes to open a dialog.
        table(pilot).move_to(shop.failed)
        await pilot.press("R")
        await until(pilot, lambda: not monitor(pilot).main.panes.is_following)
        await pilot.press("escape")
        await until(pilot, lambda: short_id(shop.failed) in beside(pilot))
