"""The charts of the overview and of Queues, in which failures are red."""

import pytest

from dura.monitor.format.cells import plain
from dura.records import Throughput
from dura_tui.views.bar_chart import COMPLETED, _with_axis, sparkline
from support.stores.series import living_pool, period, record
from tui.support.harness import go_to, running, says, table, text

pytestmark = pytest.mark.sqlite


def styles(line):
    return [style for _, style in line]


def test_a_minute_is_red_from_a_tenth_of_failed_attempts_and_an_x_without_colour():
    good, bad = (60, 54, 55, 0, 0, None), (0, 6, 5, 10, 0, None)
    line = sparkline(good, bad, 6, "blue")
    assert (plain(line), styles(line)[:4]) == ("▆▆▆▁▁·", ["blue", "red", "blue", "red"])
    assert plain(sparkline(good, bad, 6, "blue", has_colour=False)) == "▆x▆x▁·"


@pytest.mark.parametrize("width", [1, 7, 29, 60, 95])
def test_no_width_hides_a_red_minute(width):
    for minute in range(60):
        bad = tuple(int(each == minute) for each in range(60))
        line = sparkline(tuple(900 * (1 - each) for each in bad), bad, width, "blue")
        assert (len(line), "red" in styles(line)) == (width, True)


@pytest.mark.parametrize("height", [3, 5, 18])
@pytest.mark.parametrize("done", [0, 1, 5_000, None])
@pytest.mark.parametrize("failed", [0, 1, 5_000, None])
def test_the_large_chart_shows_every_count_that_is_not_zero_in_its_colour(clock, height, done, failed):
    for others in (0, 9_000):
        rates = Throughput(bucket_seconds=60, ends_at=clock(), completed=(done, others), failed=(failed, 0))
        lines = _with_axis(rates, 4, height)
        drawn = {style for [(line, style)] in lines[:-1] if line[0] not in " ·"}
        assert drawn == {style for style, count in ((COMPLETED, done), ("red", failed)) if count}
        assert len(lines) == height


def test_the_axis_names_round_times_below_their_bars(clock):
    clock.advance(3 * 60 + 7)
    rates = Throughput(bucket_seconds=60, ends_at=clock(), completed=(1,) * 30, failed=(0,) * 30)
    axis = plain(_with_axis(rates, 60, 5)[-1])
    assert [axis.index(each) // 2 for each in ("23:40", "23:50", "now")] == [6, 16, 28]


@pytest.mark.parametrize("key", ["1", "2"])
async def test_an_outage_is_red_in_the_row_of_its_queue(path, engine, clock, key):
    for name in ("mail", "orders"):
        engine.spawn_task(name=name, params=None, queue=name)
    record(engine, "mail", [period(engine, 600, failed_attempts=30)])
    record(engine, "orders", [period(engine, 600, completed=30)])
    living_pool(engine)
    async with running(path, clock, size=(130, 38)) as pilot:
        await pilot.press(key)
        await says(pilot, "▆")
        queues = pilot.app.main.view.queue_table if key == "1" else table(pilot)
        bars = {
            name: {style for each in row.cells for sign, style in each if sign == "▆"}
            for name, row in queues.rows.items()
        }
        assert bars == {"mail": {"red"}, "orders": {COMPLETED}}


@pytest.mark.sqlite
@pytest.mark.parametrize(
    "stem",
    ["mail", "outgoing-mail", "billing.invoices.reminders", "billing.invoices.reminders.of-overdue-accounts"],
)
async def test_long_names_leave_room_for_the_chart_at_80_columns(path, engine, clock, stem):
    for region in ("eu", "us"):
        engine.spawn_task(name=region, params=None, queue=f"{stem}-{region}")
        record(engine, region, [period(engine, 600, completed=30, owed=40)])
    living_pool(engine)
    async with running(path, clock, size=(80, 24)) as pilot:
        await go_to(pilot, "2", f"{stem}-eu")
        await says(pilot, "LAST HOUR", "▁▆")
        assert ("…" in text(pilot).splitlines()[3]) == (len(stem) > 33)
