"""The monitor goes on after a busy machine has held it up at the start of a timer."""

import asyncio
from weakref import WeakSet

import pytest
from textual import _time

from dura import DurableEngine
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import running, says, table

pytestmark = pytest.mark.sqlite


def stall_each_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a second pass between a timer's first reading of the clock and its second."""
    get_time, begun = _time.get_time, WeakSet()

    def stalled() -> float:
        task = asyncio.current_task()
        if task.get_coro().__name__ != "_run_timer" or task in begun:
            return get_time()
        begun.add(task)
        return get_time() - 1

    monkeypatch.setattr("textual.timer._time", type("Clock", (), {"get_time": stalled}))


async def test_a_view_is_drawn_and_the_page_follows_the_cursor(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    older, _ = [engine.spawn_task(name="send", params=number).task_id for number in range(2)]
    async with running(path, clock, size=(200, 50)) as pilot:
        stall_each_timer(monkeypatch)
        await pilot.press("5", "j")
        assert table(pilot).key == older
        await says(pilot, "─ send 0 ─")


async def test_the_screen_follows_the_size_of_the_terminal(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(path, clock) as pilot:
        stall_each_timer(monkeypatch)
        await pilot.resize_terminal(120, 35)
        assert pilot.app.screen.size == (120, 35)
