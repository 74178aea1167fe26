"""Screens show local time and name its zone; commands stay in UTC."""

import sys
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from io import StringIO

import pytest
from rich.console import Console

from dura import DurableEngine
from dura.base.text.display_zone import as_typed, date_and_time, show_local
from dura.cli import main
from dura.monitor import Monitor
from dura.monitor.format.format_values import at, at_with_zone
from dura_tui.follow_task import watch
from dura_tui.settings.config import parse
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.harness import ask, fill, go_to, running, says, text

pytestmark = pytest.mark.sqlite

BERLIN = "Europe/Berlin" if sys.platform == "win32" else "CET-1CEST,M3.5.0,M10.5.0/3"
LiveIn = Callable[[str], None]
tzset = getattr(time, "tzset", lambda: None)


@pytest.fixture
def live_in() -> Iterator[LiveIn]:
    """Sets the machine's zone."""

    def move(zone: str) -> None:
        patch.setenv("TZ", zone)
        tzset()

    with pytest.MonkeyPatch.context() as patch:
        yield move
    tzset()
    show_local(False)


def test_each_time_has_the_offset_that_applied_then(live_in: LiveIn) -> None:
    live_in(BERLIN)
    show_local(True)
    first, second, now = (datetime(2026, 10, 25, hour, 30, tzinfo=UTC) for hour in (0, 1, 2))
    assert [at(first, now), at(second, now)] == ["02:30:00 CEST", "02:30:00"]
    assert [at_with_zone(first, now), at_with_zone(second, now)] == ["02:30:00 CEST", "02:30:00 CET"]
    assert at(datetime(2026, 10, 25, 23, tzinfo=UTC), now) == "10-26 00:00"
    assert date_and_time(datetime.max.replace(tzinfo=UTC)) == "9999-12-31 23:59:59 UTC"
    with pytest.raises(
        ValueError, match=r"can mean 2026-10-25 02:30:00\+02:00 or 2026-10-25 02:30:00\+01:00"
    ):
        as_typed(datetime.fromisoformat("2026-10-25 02:30"))
    with pytest.raises(ValueError, match="a clock change skips it"):
        as_typed(datetime.fromisoformat("2026-03-29 02:30"))


@pytest.mark.parametrize(
    ("zone", "shown"),
    [
        ("<+0545>-5:45", "17:45:00 UTC+05:45"),
        ("UTC+2", "10:00:00 UTC-02"),
        ("Europe/Nowhere", "12:00:00 UTC"),
    ],
)
@pytest.mark.posix(reason="Windows cannot change the rule of its C library, having no tzset")
def test_a_zone_without_a_true_name_is_named_by_its_offset(live_in: LiveIn, zone: str, shown: str) -> None:
    live_in(zone)
    show_local(True)
    assert date_and_time(datetime(2026, 1, 1, 12, tzinfo=UTC)) == f"2026-01-01 {shown}"


async def test_one_key_switches_every_time_to_utc_even_on_a_frozen_screen(
    path: Address, engine: DurableEngine, clock: ManualClock, live_in: LiveIn
) -> None:
    live_in(BERLIN)
    shop = fill(engine)
    async with running(path, clock, size=(120, 40)) as pilot:
        await go_to(pilot, "5", shop.failed)
        await pilot.press("enter")
        await says(pilot, "● live  01:00:00 CET", "started 01:00:00")
        assert "00:00:00" not in text(pilot)
        await pilot.press("p", "U")
        await says(pilot, "started 00:00:00", "00:00:00 UTC")
        assert "01:00:00" not in text(pilot)
        assert "CET" not in text(pilot)


async def test_the_setting_begins_in_utc_and_a_typed_time_is_in_the_zone_that_is_shown(
    path: Address, engine: DurableEngine, clock: ManualClock, live_in: LiveIn
) -> None:
    live_in(BERLIN)
    form = {"type": "string", "format": "date-time"}
    event = ask(engine, started(engine, name="ship", params=None), "When?", form)
    async with running(path, clock, settings=parse("utc = true", "config.toml")) as pilot:
        await says(pilot, "00:00:00 UTC")
        await go_to(pilot, "4", event)
        await pilot.press("U", "i")
        await says(pilot, "When?")
        pilot.app.screen.focused.insert_text_at_cursor("2026-07-01 9:30")  # type: ignore[union-attr]
        await pilot.press("enter", "y")
        await says(pilot, "✓ answered")
    [(payload,)] = rows(path, "SELECT payload FROM events")
    assert '"2026-07-01T09:30:00+02:00"' in payload


def test_a_watched_task_has_local_times_on_a_terminal_and_commands_stay_in_utc(
    path: Address,
    engine: DurableEngine,
    clock: ManualClock,
    live_in: LiveIn,
    capsys: pytest.CaptureFixture[str],
) -> None:
    live_in(BERLIN)
    shop = fill(engine)
    for is_terminal, shown in ((False, "00:00:00  attempt"), (True, "01:00:00 CET  attempt")):
        console = Console(file=(output := StringIO()), force_terminal=is_terminal, color_system=None)
        with Monitor(path, clock=clock) as monitor:
            watch(monitor, shop.failed, console, refresh=1, timeout=None)
        assert shown in output.getvalue()
    assert main(["task", str(path), shop.failed]) == 0
    printed = capsys.readouterr().out
    assert "AT (UTC)" in printed
    assert "CET" not in printed
