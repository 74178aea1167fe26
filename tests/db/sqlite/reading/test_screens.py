"""The screens on a file that vanishes, is replaced, is locked, or was written by dura 1.3.0."""

import shutil
import sqlite3
from pathlib import Path

import pytest

from dura import DurableEngine
from dura_tui.actions.registry import ACTIONS
from dura_tui.settings.alerts import Alarms, parse_alert
from support.stores.clocks import ManualClock
from support.stores.old_store import RELEASE_1_3_0
from support.stores.stores import dump
from tui.snapshots import scenes
from tui.support import filtering
from tui.support.filtering import names, type_filter
from tui.support.harness import gone, monitor, running, says, table, text, tick, until, view
from tui.support.stored import look

pytestmark = pytest.mark.slow

# Fixtures of the shared tests.
still = scenes.still
kept = filtering.kept


def test_the_size_of_the_log_counts(path: Path, engine: DurableEngine, clock: ManualClock) -> None:
    engine.spawn_task(name="a", params=None)
    alarms = Alarms([parse_alert("wal-size>1kb"), parse_alert("wal-size>1b")])
    assert alarms.check_limits(look(path, clock))
    assert len(alarms.lines) == 1
    assert "limit 1 B" in alarms.lines[0]


async def test_an_old_store_is_filtered_and_sorted_too(tmp_path: Path, clock: ManualClock) -> None:
    path = tmp_path / "old.db"
    shutil.copyfile(RELEASE_1_3_0, path)
    async with running(path, clock, size=(160, 40)) as pilot:
        await pilot.press("5")
        await until(pilot, lambda: len(names(pilot)) > 5)
        everything = len(names(pilot))
        await type_filter(pilot, "state:completed")
        await until(pilot, lambda: 0 < len(names(pilot)) < everything)
        view(pilot).set_sort("-name")
        await until(pilot, lambda: names(pilot) == sorted(names(pilot), reverse=True))
        for key in ("3", "4", "6", "4"):
            await pilot.press(key)
            await type_filter(pilot, "name:*o* age>1s")
            await says(pilot, "filter name:*o* age>1s")


@pytest.mark.posix(reason="Windows removes, moves and replaces no file that is open")
async def test_a_file_that_vanishes_and_comes_back(still: Path, clock: ManualClock) -> None:
    kept = still.with_suffix(".kept")
    async with running(still, clock) as pilot:
        await pilot.press("5")
        await says(pilot, "1 to 8 of 8", "● live")
        shutil.move(still, kept)
        await says(pilot, "✗ stale", "no such file", "Trying again.")
        await tick(pilot, clock, 9)
        await says(pilot, "stale 9s", "is from 9s ago", "import_catalog")
        shutil.move(kept, still)
        await says(pilot, "● live", "1 to 8 of 8")
        await gone(pilot, "no such file")


@pytest.mark.posix(reason="Windows removes, moves and replaces no file that is open")
async def test_a_file_that_is_replaced_by_another_store(
    still: Path, tmp_path: Path, clock: ManualClock
) -> None:
    other = tmp_path / "other.db"
    engine = DurableEngine(other, clock=clock)
    engine.spawn_task(name="newcomer", params=None)
    engine.close()
    async with running(still, clock) as pilot:
        await pilot.press("5")
        await says(pilot, "1 to 8 of 8")
        other.replace(still)
        await says(pilot, "1 to 1 of 1", "newcomer", "● live")


async def test_a_file_that_turns_into_rubbish_and_back(still: Path, clock: ManualClock) -> None:
    good = still.read_bytes()
    async with running(still, clock) as pilot:
        await says(pilot, "● live")
        still.write_bytes(b"this is no database, and never was" * 100)
        await says(pilot, "✗ stale", "Trying again.")
        assert monitor(pilot).is_running
        still.write_bytes(good)
        await says(pilot, "● live")


async def test_a_store_that_is_locked_is_waited_for(still: Path, clock: ManualClock) -> None:
    holder = sqlite3.connect(still, isolation_level=None)
    holder.execute("PRAGMA journal_mode=DELETE")
    holder.execute("BEGIN EXCLUSIVE")
    holder.execute("DELETE FROM events")
    try:
        async with running(still, clock) as pilot:
            await says(pilot, "✗ no data", still.name, "Trying again.")
            holder.execute("ROLLBACK")
            await says(pilot, "● live", "resize_image")
    finally:
        holder.close()


@pytest.mark.posix(reason="Windows removes, moves and replaces no file that is open")
async def test_an_action_on_a_vanished_file_fails_with_a_reason(still: Path, clock: ManualClock) -> None:
    async with running(still, clock) as pilot:
        await pilot.press("5")
        await says(pilot, "1 to 8 of 8", "ready")
        await pilot.press("p")
        still.rename(still.with_suffix(".kept"))
        await pilot.press("c")
        await says(pilot, "Cancel send_receipt ann?")
        await pilot.press("y")
        await says(pilot, "✗ cancel failed", "no such file")
    assert not still.exists()


async def test_on_a_store_of_1_3_0_every_action_is_refused_before_its_dialog_with_the_remedy(
    path: Path, clock: ManualClock
) -> None:
    shutil.copyfile(RELEASE_1_3_0, path)
    before = dump(path)
    async with running(path, clock) as pilot:
        await pilot.press("5")
        await until(pilot, lambda: table(pilot).row_count > 0)
        for action in ACTIONS.values():
            monitor(pilot).main.action_act(action.name)
            assert len(pilot.app.screen_stack) == 1
            await says(pilot, f"✗ {action.label} is refused: a store of dura 1.3.0", "dura upgrade")
        hints = text(pilot).splitlines()[-1]
        assert all(action.label not in hints for action in ACTIONS.values())
    assert dump(path) == before
