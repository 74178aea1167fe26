"""The small charts of the view Queues."""

import pytest

from support.stores.series import living_pool, period, record
from tui.support.harness import go_to, running, says, text


@pytest.mark.sqlite
@pytest.mark.parametrize(
    "stem",
    ["mail", "outgoing-mail", "billing.invoices.reminders", "billing.invoices.reminders.of-overdue-accounts"],
)
async def test_long_names_leave_room_for_the_charts_at_80_columns(path, engine, clock, stem):
    for region in ("eu", "us"):
        engine.spawn_task(name=region, params=None, queue=f"{stem}-{region}")
        record(engine, region, [period(engine, 600, completed=30, owed=40)])
    living_pool(engine)
    async with running(path, clock, size=(80, 24)) as pilot:
        await go_to(pilot, "2", f"{stem}-eu")
        await says(pilot, "BACKLOG", "ENDED", "▁▇")
        assert ("…" in text(pilot).splitlines()[4]) == (len(stem) > 33)
