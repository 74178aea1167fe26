"""Tests as an application writes them with freezegun, Django's clock and pytest-cov. `test_testing_tools.py` runs them."""

import asyncio
import datetime as dt
import linecache
import os
import time
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import UTC, date, datetime
from zoneinfo import ZoneInfo

import pytest
from django.conf import settings
from django.utils import timezone
from freezegun import freeze_time
from pydantic import AwareDatetime, BaseModel

with freeze_time("2020-01-01") if os.environ["IMPORT"] == "frozen" else nullcontext():
    import parcels

    from dura import AsyncContext, Context, Dura, Step, StepFailed
    from dura.testing import ReplayDiverged

settings.configure(USE_TZ=True, TIME_ZONE="UTC")

frozen_or_not = pytest.mark.parametrize(
    "clock", [lambda: freeze_time("2025-03-01"), nullcontext], ids=["frozen", "afterwards"]
)


@dataclass
class Invoice:
    due: date
    reminders: dict[date, datetime | None]


class Receipt(BaseModel):
    day: date
    at: datetime


@pytest.fixture
def app(dura_sandbox, monkeypatch):
    monkeypatch.setattr("dura.testing.replay_check._REPLAYS", 1)
    return Dura("shop.db")


def line_of(sandbox, task):
    with pytest.raises(ReplayDiverged) as raised:
        sandbox.check_replay(task)
    return linecache.getline(raised.value.filename, raised.value.lineno).strip()


def test_checked_tasks_are_covered(app, dura_sandbox):
    assert dura_sandbox.check_replay(parcels.send).result() == 6
    assert dura_sandbox.check_replay(parcels.pack).result() == ["1 kg", "heavy"]
    assert line_of(dura_sandbox, parcels.greet) == "if not greeted:"


@frozen_or_not
def test_times_are_arguments_results_and_messages(app, dura_sandbox, clock):
    with clock():
        today, now = date.today(), datetime.now(UTC)  # noqa: DTZ011, TID251
        twice = datetime(2025, 10, 26, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
        values = [
            (date, today),
            (dt.datetime, now),
            (date | datetime | str, now),
            (list[datetime], [twice, now.replace(tzinfo=None)]),
            (Invoice, Invoice(today, {today: now})),
            (Receipt, Receipt(day=today, at=now)),
            (AwareDatetime, now),
        ]

        @app.task
        def job(ctx: Context, due: date) -> datetime:
            assert due == today
            for number, (kind, value) in enumerate(values):
                assert ctx.step(Step(f"s{number}", returns=kind), values[number].__getitem__, 1) == value
            return ctx.receive("paid", datetime)

        handle = dura_sandbox.check_replay(job, today)
        handle.send(twice)
        assert (handle.result(), handle.result().fold, handle.result().tzinfo) == (twice, 1, twice.tzinfo)


@frozen_or_not
@pytest.mark.parametrize(
    "read",
    [timezone.now, timezone.localdate, timezone.localtime, "time.time", "time.localtime", "date.today"],
)
def test_the_clock_is_found(app, dura_sandbox, clock, read):
    @app.task
    def job(ctx: Context) -> None:
        now()

    with clock():
        now = eval(read) if isinstance(read, str) else read  # freezegun has replaced it by now
        assert line_of(dura_sandbox, job) == "now()"


@frozen_or_not
def test_a_stored_time_may_be_converted(app, dura_sandbox, clock):
    @app.task
    def job(ctx: Context) -> bool:
        now, began = ctx.step(Step("now", returns=datetime), timezone.now), time.monotonic()
        same = timezone.localdate(now).strftime("%F") == time.strftime("%F", time.gmtime(now.timestamp()))
        return same and time.monotonic() >= began

    with clock():
        assert dura_sandbox.check_replay(job).result()


@pytest.mark.parametrize("is_checked", [False, True])
def test_timers_and_timeouts_end_while_the_time_is_frozen(app, dura_sandbox, is_checked):
    async def hang() -> None:
        await asyncio.Event().wait()

    @app.task
    async def job(ctx: AsyncContext) -> str:
        await asyncio.gather(ctx.step("nap", asyncio.sleep, 0.01), ctx.sleep("day", "1d"))
        await asyncio.sleep(0.01)
        with pytest.raises(StepFailed) as failed:
            await ctx.step(Step("hang", timeout=0.01, attempts=1), hang)
        return failed.value.kind

    with freeze_time("2025-03-01"):
        handle = dura_sandbox.check_replay(job) if is_checked else job.spawn()
        dura_sandbox.advance(days=2)
        assert handle.result() == "StepTimeout"
