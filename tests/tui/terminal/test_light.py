"""What an idle monitor writes to its terminal and reads from its store, measured on a real pseudo-terminal."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from textual.geometry import Region

from dura import DurableEngine
from dura_tui.settings.view_registry import VIEW_SPECS
from dura_tui.widgets.live_table import LiveTable
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.far_end import Terminal
from tui.support.harness import fill, go_to, is_in_front, monitor, running, table, text, tick

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

LOOKS = 12

PROGRAM = """
import sys
from datetime import UTC, datetime, timedelta
from dura_tui.app import DuraApp
from dura_tui.settings.config import Settings

looks = 0
look = DuraApp.on_nothing_changed

def counted(self, message):
    global looks
    looks += 1
    look(self, message)
    self.tick()
    with open(sys.argv[2], "a") as log:
        log.write(".")

def clock():
    return datetime(2026, 1, 1, 12, 0, 5, tzinfo=UTC) + timedelta(seconds=int(sys.argv[3]) * looks)

DuraApp.on_nothing_changed = counted
DuraApp(sys.argv[1], clock=clock, settings=Settings(refresh=0.05, slow=sys.argv[4] == "slow")).run()
"""
"""The monitor, which draws after each look, and whose clock goes on by so many seconds with each look."""


Start = Callable[..., tuple[Terminal, Callable[[], int]]]
"""Starts it with so many seconds a look, at a pace; returns its terminal, and how often it has looked."""


@pytest.fixture
def start(path: Address, tmp_path: Path) -> Iterator[Start]:
    DurableEngine(path).close()
    terminals: list[Terminal] = []
    log = tmp_path / "looks"
    log.touch()

    def begin(step: int, pace: str, size: tuple[int, int] = (80, 24)) -> tuple[Terminal, Callable[[], int]]:
        terminal = Terminal("-c", PROGRAM, path, log, str(step), pace, size=size)
        terminals.append(terminal)
        wait_until(lambda: "Overview" in terminal.shown().text and log.stat().st_size > 3)
        return terminal, lambda: log.stat().st_size

    yield begin
    for terminal in terminals:
        terminal.end()


def output_of(terminal: Terminal, looks: Callable[[], int]) -> tuple[bytes, int]:
    """What is written during many looks, and during how many."""
    begun, before = looks(), len(terminal.output)
    wait_until(lambda: looks() >= begun + LOOKS)
    return terminal.output[before:], looks() - begun


def comes_to_write(
    terminal: Terminal, looks: Callable[[], int], wanted: Callable[[bytes, int], bool]
) -> None:
    """Wait until this is true of what many looks write: once what it began with is drawn, and the terminal has it."""
    wait_until(lambda: wanted(*output_of(terminal, looks)))


def test_an_idle_second_costs_the_digits_of_the_clock(start: Start) -> None:
    def digits_of_the_clock(written: bytes, seconds: int) -> bool:
        text = re.sub(rb"\x1b\[[0-9;?]*[A-Za-z]", b"", written).decode()
        return len(written) <= 80 * (seconds + 2) and re.fullmatch(r"[0-9:]+", text) is not None

    comes_to_write(*start(1, "usual"), digits_of_the_clock)


def test_a_slow_line_is_silent_for_a_minute(start: Start) -> None:
    terminal, looks = start(1, "slow")
    assert "12:00 UTC" in terminal.shown().text
    comes_to_write(terminal, looks, lambda written, _: written == b"")


def test_drawing_differences_shows_what_drawing_everything_shows(engine: DurableEngine, start: Start) -> None:
    fill(engine)
    terminal, looks = start(0, "usual", size=(100, 30))
    wait_until(lambda: "resize_image" in terminal.shown().text)
    for view in (*VIEW_SPECS, *reversed(VIEW_SPECS)):
        terminal.press(view.key)
        wait_until(lambda view=view: is_in_front(view, terminal.shown().text))  # type: ignore[misc]
    terminal.press(":")
    wait_until(lambda: "esc close" in terminal.shown().text)
    terminal.press("\x1b")
    wait_until(lambda: "esc close" not in terminal.shown().text)
    terminal.press("7")
    wait_until(lambda: "feeds" in terminal.shown().text)
    comes_to_write(terminal, looks, lambda written, _: written == b"")
    before = terminal.shown().text
    written = len(terminal.output)
    terminal.press("r")
    wait_until(lambda: len(terminal.output) > written + 2_000)
    wait_until(lambda: terminal.shown().text == before)


def test_a_terminal_that_changes_its_size_all_the_time_shows_the_last_one(path: Address) -> None:
    engine = DurableEngine(path)
    fill(engine)
    engine.close()
    terminal = Terminal("-m", "dura_tui", path, size=(100, 30))
    try:
        wait_until(lambda: "resize_image" in terminal.shown().text)
        for lines in range(10, 15):
            for step in range(30):
                terminal.resize(100 - 2 * step, 30 - step % 20)
            terminal.resize(40, lines)
            wait_until(lambda: "live" in terminal.shown().text.partition("\n")[0])
            wait_until(lambda: terminal.shown().text.splitlines()[-1].endswith("? help"))
        assert terminal.process.poll() is None
    finally:
        terminal.end()


async def test_a_tick_draws_the_countdowns_and_no_other_word(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.pending)
        rows = table(pilot)
        drawn: list[Region] = []
        refresh = rows.refresh

        def noted(*regions: Region, **options: bool) -> LiveTable[Any]:
            drawn.extend(regions or [rows.region])
            refresh(*regions, **options)
            return rows

        monkeypatch.setattr(rows, "refresh", noted)
        monitor(pilot).tick()
        await pilot.pause()
        assert drawn == []
        before = [set(line.split()) for line in text(pilot).splitlines()[2 : rows.region.bottom]]
        await tick(pilot, clock, 1)
        assert drawn
        after = [set(line.split()) for line in text(pilot).splitlines()[2 : rows.region.bottom]]
        changed = [word for old, new in zip(before, after, strict=True) for word in new - old]
        # Each row has become a second older, and those that move by themselves show when.
        assert len(rows.keys) <= len(changed) <= 3 * len(rows.keys)
        assert all(re.fullmatch(r"\d+(s|m)", word) for word in changed), changed
