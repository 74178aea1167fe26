"""The task list and the jump show what tells tasks of one name apart, on the smallest screen."""

from __future__ import annotations

from dura import DurableEngine
from support.claims import started
from support.clocks import ManualClock
from support.stores import Address
from tui.harness import running, says, text, view


async def test_rows_show_the_parameters_that_differ_and_no_secret(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    failed = started(engine, max_attempts=1)
    engine.fail_run(run_id=failed.run_id, reason={})
    engine.acknowledge_task(failed.task_id)
    for row in (17, 18):
        engine.spawn_task(name="import_row", params={"file": "a.csv", "password": f"s3cret{row}", "row": row})
        engine.spawn_task(name="synchronise_customer_accounts", params={"customer_id": 1000 + row})
    async with running(path, clock) as pilot:
        await pilot.press("4")
        await says(pilot, "import_row row=17", "import_row row=18", "accounts id=1017", "✗ failed ✓")
        assert "a.csv" not in text(pilot)
        assert "s3cret" not in text(pilot)
        view(pilot).set_filter("name=import_row")
        await says(pilot, "name=import_row is not a term", "name takes a colon")
        await pilot.press("colon", "I", "M")
        await says(pilot, "Find a task", "import_row row=17")
