"""The title says the worst severity on every view, and claims neither a severity nor a live view that it has not measured."""

from threading import Event

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.records import Snapshot, Want
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import Screen, fill, monitor, running, says, text, until
from tui.support.settling import LONGEST

pytestmark = pytest.mark.sqlite


def title(pilot: Screen) -> str:
    return text(pilot).splitlines()[0]


async def test_trouble_that_no_commit_tells_of_is_shown_above_a_list_and_a_task(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    started(engine, lease=60, name="build", params=None)
    async with running(path, clock) as pilot:
        await pilot.press("5")
        assert "✓ no problems" in title(pilot)
        clock.advance(3_600)
        await until(pilot, lambda: "■ 1 critical" in title(pilot))
        await pilot.press("enter")
        assert monitor(pilot).main.shown == "detail"
        assert "■ 1 critical" in title(pilot)


async def test_a_verdict_that_is_overdue_is_not_shown_though_the_list_is_live(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    may_judge = Event()

    class Slow(Monitor):
        def snapshot(self, want: Want = Want()) -> Snapshot:  # noqa: B008
            assert not want.symptoms or may_judge.wait(LONGEST)
            return super().snapshot(want)

    may_judge.set()
    async with running(path, clock, open_source=lambda: Slow(path, clock=clock)) as pilot:
        await pilot.press("5")
        may_judge.clear()
        try:
            clock.advance(60)
            await pilot.press("r")
            await says(pilot, "? unchecked  ● live")
        finally:
            may_judge.set()
        await says(pilot, "✓ no problems  ● live")


async def test_below_a_dialog_the_title_says_when_the_view_was_read(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fill(engine)
    async with running(path, clock) as pilot:
        await pilot.press("5", "question_mark")
        read_at = f"‖ as of {clock().astimezone():%H:%M:%S}"
        assert read_at in title(pilot)
        clock.advance(3)
        engine.spawn_task(name="newcomer", params=None)
        app = monitor(pilot)
        await until(pilot, lambda: app.snapshot and app.snapshot.totals()["pending"] == 2)
        assert read_at in title(pilot)
        await pilot.press("escape")
        assert "● live" in title(pilot)
        assert "newcomer" in text(pilot)


async def test_a_read_that_took_long_is_as_old_as_its_beginning(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    class Slow(Monitor):
        def snapshot(self, want: Want = Want()) -> Snapshot:  # noqa: B008
            found = super().snapshot(want)
            clock.advance(20)
            return found

        def changed(self) -> bool:
            return True

    async with running(path, clock, open_source=lambda: Slow(path, clock=clock)) as pilot:
        await says(pilot, "✗ stale")
