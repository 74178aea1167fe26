"""Alerts: values that exceed their limit are shown, and the bell rings once."""

from datetime import timedelta
from random import Random

import pytest

from dura import DurableEngine
from dura_tui.app import DuraApp
from dura_tui.settings.alerts import MEASURES, Alarms, Measure, parse_alert
from dura_tui.settings.config import Settings
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import Screen, gone, monitor, running, says, text, tick, until
from tui.support.stored import look

pytestmark = pytest.mark.sqlite


@pytest.mark.parametrize(
    ("said", "limit"),
    [
        ("oldest-due>5m", 300.0),
        ("oldest-due > 1h30m", 5400.0),
        ("failures-per-minute>0.5", 0.5),
        ("wal-size>64MB", 64e6),
        ("wal-size>1.5 gb", 1.5e9),
        ("wal-size>4096", 4096.0),
        ("oldest-due>1h 30m", 5400.0),
        ("oldest-due>5M", 300.0),
        ("failures-per-minute>1,000", 1000.0),
        ("failures-per-minute>0,5", 0.5),
        ("wal-size>1,5 GB", 1.5e9),
        ("wal-size>64MiB", 64 * 2**20),
        ("wal-size>1,048,576 bytes", 2**20),
    ],
)
def test_a_limit_is_read_with_its_unit(said: str, limit: float) -> None:
    alert = parse_alert(said)
    assert (alert.limit, alert.measure.name) == (limit, said.partition(">")[0].strip())


@pytest.mark.parametrize(
    ("said", "why"),
    [
        ("oldest-due", "write a name and a limit"),
        ("failed>5", "use one of oldest-due, failures-per-minute, wal-size"),
        ("oldest-due>5", "has no unit"),
        ("failures-per-minute>many", "is not a number"),
        ("wal-size>-1", "is not a size"),
        ("wal-size>1,500MB", "can mean 1500 or 1.5"),
        ("failures-per-minute>-1", "0 or more"),
    ],
)
def test_what_is_not_an_alert_is_refused_with_a_reason(said: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        parse_alert(said)


@pytest.mark.parametrize("measure", MEASURES.values(), ids=MEASURES)
def test_an_alert_can_be_typed_as_the_monitor_shows_it(measure: Measure) -> None:
    dice = Random(1)
    for _ in range(200):
        shown = measure.text(10 ** dice.uniform(-1, 10))
        alert = parse_alert(f"{measure.label}>{shown}")
        assert (alert.measure, measure.text(alert.limit)) in (
            (measure, shown),
            (measure, shown.removesuffix(".0")),
        )
    assert parse_alert(f"{measure.name.partition('-')[0].upper()} > 0").measure is measure


def test_an_alert_rises_once_and_falls(path: Address, engine: DurableEngine, clock: ManualClock) -> None:
    alarms = Alarms([parse_alert("oldest-due>5m")])
    task = engine.spawn_task(name="a", params=None)
    clock.advance(300)
    assert not alarms.check_limits(look(path, clock))
    assert alarms.badge == ""
    clock.advance(62)
    assert alarms.check_limits(look(path, clock))
    assert not alarms.check_limits(look(path, clock))
    assert alarms.badge == "▲ oldest due 6m 02s"
    assert alarms.lines == ["oldest due 6m 02s, limit 5m 00s"]
    engine.cancel_task(task.task_id)
    assert not alarms.check_limits(look(path, clock))
    assert alarms.badge == ""


def test_a_quieted_alert_stays_quiet_until_it_rises_again(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    alarms = Alarms([parse_alert("oldest-due>5m")])
    task = engine.spawn_task(name="a", params=None)
    clock.advance(600)
    alarms.check_limits(look(path, clock))
    assert alarms.quiet()
    assert not alarms.quiet()
    alarms.check_limits(look(path, clock))
    assert (alarms.loud, alarms.badge) == (False, "▲ oldest due 10m")
    engine.cancel_task(task.task_id)
    alarms.check_limits(look(path, clock))
    engine.spawn_task(name="b", params=None)
    clock.advance(600)
    assert alarms.check_limits(look(path, clock))
    assert alarms.loud


def test_failures_count_as_a_rate_over_five_minutes(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    alarms = Alarms([parse_alert("failures-per-minute>0.9")])
    assert alarms.needs_throughput
    for _ in range(5):
        engine.spawn_task(name="a", params=None, max_attempts=1)
        task = claim(engine)
        engine.fail_run(run_id=task.run_id, reason={"type": "E"}, claim_token=task.claim_token)
    clock.advance(1)
    assert alarms.check_limits(look(path, clock))
    clock.advance(600)
    alarms.check_limits(look(path, clock))
    assert not alarms.loud


async def test_the_monitor_shows_rings_and_quiets(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    rung: list[str] = []
    monkeypatch.setattr(DuraApp, "bell", lambda self: rung.append("!"))
    task = engine.spawn_task(name="a", params=None, available_after=timedelta(0))
    settings = Settings(alerts=(parse_alert("oldest-due>5m"), parse_alert("failures-per-minute>3")))
    async with running(path, clock, settings=settings) as pilot:
        assert "▲" not in text(pilot)
        await _later(pilot, clock, 360)
        await says(pilot, "▲ oldest due 6m 00s", "oldest due 6m 00s, limit 5m 00s   ! to silence")
        await _later(pilot, clock, 60)
        await says(pilot, "▲ oldest due 7m 00s")
        assert rung == ["!"]
        await pilot.press("!")
        await gone(pilot, "! to silence")
        await pilot.press("!")
        await says(pilot, "the active alerts are already silenced")
        assert "▲ oldest due 7m 00s" in text(pilot)
        engine.cancel_task(task.task_id)
        await gone(pilot, "▲")
        assert rung == ["!"]
        await pilot.press("!")
        await says(pilot, "there is no active alert")


async def _later(pilot: Screen, clock: ManualClock, seconds: float) -> None:
    await tick(pilot, clock, seconds)
    monitor(pilot).store.read_now()
    now = clock()
    await until(pilot, lambda: (seen := monitor(pilot).snapshot) is not None and seen.taken_at == now)
