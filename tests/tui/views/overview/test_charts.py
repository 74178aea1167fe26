"""The history of a task name on the screen: its charts, its cursor, and the ways to it and from it."""

import shutil
from pathlib import Path

import pytest

from dura import DurableEngine
from dura_tui.views.view import View
from support.stores.clocks import ManualClock
from support.stores.series import HOUR, bad_deploys, living_pool, period, record, stopped_pool
from support.stores.stores import Address
from tui.support.harness import Screen, caught_up, monitor, running, says, text, unbroken, until, view

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


async def open_history(pilot: Screen, name: str = "mail") -> None:
    main = monitor(pilot).main
    await until(pilot, lambda: "history" in main.panes.views)
    main.post_message(View.OpenHistory(name))
    await says(pilot, "hour  day  week")
    await caught_up(pilot)


async def test_enter_leads_from_a_name_to_its_history_and_its_tasks_and_escape_leads_back(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.spawn_task(name="mail", params=None)
    record(engine, "mail", [period(engine, 0, completed=5)])
    async with running(path, clock) as pilot:
        main = monitor(pilot).main
        await until(pilot, lambda: "history" in main.panes.views)
        await pilot.press("2", "tab", "enter")
        await says(pilot, "RATE", "FAILING", "DURATION", "BACKLOG", "5 completed")
        await pilot.press("enter")
        assert main.shown == "tasks"
        assert "name:mail" in view(pilot).filter_now
        await pilot.press("escape")
        assert main.shown == "history"
        await pilot.press("escape")
        assert (main.shown, main.focused.id) == ("queues", "queue-names")


async def test_the_cursor_reads_a_minute_and_stays_on_it_as_time_passes(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    numbers = {"arrived": 9, "completed": 6, "failed_attempts": 2, "failed": 1, "running": 3}
    rows = [period(engine, 60, ran=2, owed=7, waited_seconds=30, **numbers), period(engine, 0, completed=10)]
    record(engine, "mail", rows)
    async with running(path, clock) as pilot:
        await open_history(pilot)
        await says(pilot, "the whole hour", "16 completed")
        await pilot.press("left", "left")
        reading = (
            "Wed 31 Dec 23:58 to 23:59",
            "6 completed  ⣿ 9 arrived",
            "25% of attempts (2 of 8)  ■ 1 task failed permanently",
            "2s median",
            "7 waiting  30s longest wait  3 running",
        )
        await says(pilot, *reading)
        clock.advance(600)
        await pilot.press("r")
        await says(pilot, "Thu 1", "···", *reading)
        await pilot.press("home")
        await says(pilot, "0 completed", "no attempt ended", "no task completed")
        await pilot.press("end")
        await says(pilot, "the whole hour")
        await pilot.click("#history", offset=(78, 3))
        await says(pilot, "not recorded")


async def test_a_key_changes_the_period(path: Address, engine: DurableEngine, clock: ManualClock) -> None:
    record(engine, "mail", (period(engine, ago, completed=1) for ago in (0, 5 * HOUR, 50 * HOUR)))
    async with running(path, clock) as pilot:
        await open_history(pilot)
        for word, count in (("hour", 1), ("day", 2), ("week", 3), ("hour", 1)):
            await says(pilot, f"the whole {word}", f"{count} completed")
            await pilot.press("t")


async def test_only_the_starts_of_pools_that_have_the_task_are_marked(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    record(engine, "mail", [period(engine, 0, completed=1)])
    for pid, (name, ago) in enumerate((("mail", 2 * HOUR), ("mail", 2_400), ("sms", 1_200), ("mail", 600))):
        stopped_pool(engine, name, ago, pid)
    async with running(path, clock) as pilot:
        await open_history(pilot)
        assert next(line for line in text(pilot).splitlines() if "└" in line).count("▲") == 2
        await pilot.press("b")
        await says(pilot, "23:50 to 23:51", "a worker started at", "web1:3")
        await pilot.press("b")
        await says(pilot, "23:20 to 23:21", "web1:1")
        await pilot.press("n")
        await says(pilot, "web1:3")


@pytest.mark.parametrize("size", [(200, 50), (60, 16), (30, 10)], ids=str)
async def test_every_period_is_drawn_at_every_size(
    size: tuple[int, int], path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    bad_deploys(engine, "mail")
    async with running(path, clock, size=size) as pilot:
        await until(pilot, lambda: "history" in monitor(pilot).main.panes.views)
        monitor(pilot).main.post_message(View.OpenHistory("mail"))
        for _ in range(3):
            await says(pilot, "RATE", "FAILING", "DURATION", "BACKLOG", "└")
            await pilot.press("home", "pagedown", "b", "t")


async def test_an_empty_history_says_why(path: Address, engine: DurableEngine, clock: ManualClock) -> None:
    async with running(path, clock) as pilot:
        await open_history(pilot)
        assert "Workers record the history, and none is running." in unbroken(pilot)
        living_pool(engine)
        await pilot.press("left", "b", "home", "r")
        await until(pilot, lambda: "Workers record the history once a minute" in unbroken(pilot))
        record(engine, "mail", [period(engine, 5 * HOUR, completed=1)])
        await until(pilot, lambda: "The latest record is from 5h ago." in unbroken(pilot))


async def test_an_older_store_says_that_it_keeps_no_history(tmp_path: Path, clock: ManualClock) -> None:
    path = Path(shutil.copy(Path(__file__).parents[3] / "fixtures" / "store-1.3.0.db", tmp_path))
    async with running(path, clock) as pilot:
        await open_history(pilot)
        assert "This store has an older format, which keeps no history." in unbroken(pilot)


async def test_a_name_is_neither_markup_nor_a_control_sequence(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    name = "[bold]x[/]\x1b[2J"
    record(engine, name, [period(engine, 0, completed=1)])
    async with running(path, clock) as pilot:
        await open_history(pilot, name)
        assert "[bold]x[/]" in text(pilot)
        assert "\x1b" not in text(pilot)
