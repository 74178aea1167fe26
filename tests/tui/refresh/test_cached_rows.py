"""Rows that may be out of date are dim, and their countdowns stand still."""

from threading import Event

import pytest
from rich.style import Style

from dura import DurableEngine
from dura.monitor import Monitor
from dura.records import Snapshot, Want
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import Screen, fill, monitor, running, says, text, tick, until
from tui.support.settling import LONGEST

pytestmark = pytest.mark.sqlite


def is_dim(pilot: Screen, word: str) -> bool:
    """Whether a word is drawn otherwise than in the screen's own colour."""
    strips = pilot.app.screen._compositor.render_strips()
    style = next(piece.style for strip in strips for piece in strip if word in piece.text) or Style()
    return bool(style.dim) or style.color != pilot.app.screen.rich_style.color


async def test_a_frozen_screen_is_dim(path: Address, engine: DurableEngine, clock: ManualClock) -> None:
    fill(engine)
    async with running(path, clock) as pilot:
        await pilot.press("5")
        assert not is_dim(pilot, "resize_image")
        await pilot.press("p")
        await until(pilot, lambda: is_dim(pilot, "resize_image"))
        await pilot.press("p")
        await until(pilot, lambda: not is_dim(pilot, "resize_image"))


async def test_the_rows_of_a_store_that_cannot_be_read_are_dim_and_stand_still(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    broken = Event()

    class Breaking(Monitor):
        def snapshot(self, want: Want = Want()) -> Snapshot:  # noqa: B008
            if broken.is_set():
                raise OSError("the disk is gone")
            return super().snapshot(want)

    fill(engine)
    async with running(path, clock, open_source=lambda: Breaking(path, clock=clock)) as pilot:
        await pilot.press("3")
        broken.set()
        await pilot.press("r")
        await says(pilot, "the disk is gone")
        await tick(pilot, clock, 100)
        assert is_dim(pilot, "resize_image")
        assert "overdue" not in text(pilot)
        broken.clear()
        await says(pilot, "● live", "overdue")
        await until(pilot, lambda: not is_dim(pilot, "resize_image"))


async def test_a_view_that_comes_back_with_old_rows_is_not_live_until_it_is_read(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    may_read = Event()

    class Slow(Monitor):
        def snapshot(self, want: Want = Want()) -> Snapshot:  # noqa: B008
            assert may_read.wait(LONGEST)
            return super().snapshot(want)

    fill(engine)
    may_read.set()
    async with running(path, clock, open_source=lambda: Slow(path, clock=clock)) as pilot:
        await pilot.press("5", "2")
        clock.advance(30)
        await pilot.press("r")
        may_read.clear()
        try:
            monitor(pilot).main.action_view("tasks")
            await says(pilot, "… reading", "resize_image")
            await until(pilot, lambda: is_dim(pilot, "resize_image"))
        finally:
            may_read.set()
        await says(pilot, "● live")
        await until(pilot, lambda: not is_dim(pilot, "resize_image"))
