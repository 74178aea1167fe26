"""The list of schedules, and its actions."""

from dura import Dura, DurableEngine
from support.processes.scheduling import scheduled
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.button import LIT
from tui.support.harness import go_to, running, says, table, text, until, view
from tui.support.settling import settled


async def test_a_schedule_is_paused_resumed_and_run_and_leads_to_its_tasks(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    scheduled(engine)
    engine.spawn_task(name="report", params=None)
    async with running(path, clock) as pilot:
        await go_to(pilot, "h", "nightly")
        await says(pilot, "every day at 02:00 (Europe/Berlin)", "1h", "none yet")
        await says(
            pilot,
            "due 2026-01-01 01:00:00, 2026-01-02 01:00:00, 2026-01-03 01:00:00 UTC",
            "0 2 * * * Europe/Berlin",
        )
        for key, question, then in (
            ("z", f"{LIT}Pause", "‖ paused"),
            ("Z", f"{LIT}Resume", "z pause"),
            ("N", f"{LIT}Run", "ready 0s ago"),
        ):
            await pilot.press(key)
            await says(pilot, question)
            await pilot.press("y")
            await says(pilot, then)
        await pilot.press("enter")
        await says(pilot, "schedule:nightly@")
        await until(pilot, lambda: len(table(pilot).keys) == 1)


async def test_a_list_whose_rows_arrive_before_its_layout_is_drawn_again(path, engine, clock):
    scheduled(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "h", "nightly")
        await says(pilot, "0 2 * * * Europe/Berlin")
        schedules, before = view(pilot), text(pilot).splitlines()[2:-2]
        schedules.display = False
        await until(pilot, lambda: not schedules.size.width)
        schedules.draw(clock())
        schedules.display = True
        await settled(pilot.app)
        assert text(pilot).splitlines()[2:-2] == before


async def test_the_filter_finds_an_added_schedule_beyond_those_that_are_listed(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    app = Dura(path)
    app.use(engine)
    digest = app.task(name="digest")(lambda: None)
    with app.transaction():
        for number in range(201):
            app.add_schedule(f"customer:{number:03}", 60, digest)
    async with running(path, clock) as pilot:
        await go_to(pilot, "h", "customer:000")
        await says(pilot, "the first 200; use a filter to find the others")
        await pilot.press("/", *"200", "enter")
        await says(pilot, "customer:200", "1 match")
