"""Durations and times in the calls of an application, and in the answers to its questions."""

import json
import pickle
from datetime import UTC, datetime, time, timedelta
from email.utils import format_datetime
from enum import Enum
from zoneinfo import ZoneInfo

import pytest

from dura import AsyncContext, Context, InvalidValue, RetryAfter, Step, TaskFailed
from support.stores.stores import rows

TOKYO = ZoneInfo("Asia/Tokyo")

ENDS = {
    "text": lambda now: "1h 30m",
    "datetime": lambda now: (now + timedelta(minutes=90)).astimezone(TOKYO),
    "printed": lambda now: (now + timedelta(minutes=90)).isoformat(" "),
}


@pytest.mark.parametrize("end", ENDS)
def test_sleeps_and_delays_end_when_they_are_told_to(end, app, sandbox, done):
    began = sandbox.now

    @app.task
    def ordinary(ctx: Context) -> None:
        ctx.sleep("nap", ENDS[end](began))
        done.append(sandbox.now)

    @app.task
    async def concurrent(ctx: AsyncContext) -> None:
        await ctx.sleep("nap", ENDS[end](began))
        done.append(sandbox.now)

    @app.task
    def delayed() -> None:
        done.append(sandbox.now)

    ordinary.spawn(), concurrent.spawn(), delayed.options(delay=ENDS[end](began)).spawn()
    sandbox.advance(hours=3)
    assert done == [began + timedelta(minutes=90)] * 3


def test_a_time_that_has_passed_is_not_waited_for(app, sandbox):
    @app.task
    def job(ctx: Context) -> str:
        ctx.sleep("nap", datetime(2001, 1, 1, tzinfo=UTC))
        return "awake"

    began = sandbox.now
    assert job.options(delay=datetime(2001, 1, 1, tzinfo=UTC)).spawn().result() == "awake"
    assert sandbox.now == began


def test_the_end_of_the_calendar_can_be_waited_for(app, sandbox):
    @app.task
    def job(ctx: Context) -> None:
        ctx.sleep("nap", datetime.max.replace(tzinfo=UTC))

    handles = [
        job.spawn(),
        job.options(delay=datetime.max.replace(tzinfo=UTC)).spawn(),
        job.options(delay=1e300).spawn(),
    ]
    sandbox.drain()
    assert [handle.status() for handle in handles] == ["sleeping"] * 3


def test_a_time_without_a_zone_is_refused_with_both_readings(app, sandbox):
    @app.task
    def job(ctx: Context) -> None:
        ctx.sleep("nap", sandbox.now.replace(tzinfo=None))

    with pytest.raises(InvalidValue, match=r"delay: .* UTC or local time"):
        job.options(delay=sandbox.now.replace(tzinfo=None))
    with pytest.raises(TaskFailed, match="UTC or local time"):
        job.spawn().result()


def test_every_duration_may_be_text(app, sandbox):
    @app.task(deadline="2 days")
    def job(ctx: Context) -> list[str]:
        ctx.step(Step("quick", timeout="5min"), lambda: None)
        return [
            ctx.wait_for_event("never", timeout="1d", default="late"),
            ctx.poll("asks", bool, every="10m", timeout="1h", default="no"),
        ]

    began, handle = sandbox.now, job.spawn()
    sandbox.advance(days=1, minutes=59)
    assert handle.status() == "sleeping"
    sandbox.advance(minutes=1)
    assert handle.result("1s") == ["late", "no"]
    assert sandbox.now - began == timedelta(days=1, hours=1)
    with pytest.raises(InvalidValue, match=r"timeout: .* minutes or months"):
        Step("slow", timeout="3M")


def test_a_schedule_takes_an_interval_as_text_and_no_fixed_start(app):
    job = app.task(name="job")(lambda: None)
    app.schedule("often", "15m", job)
    assert app.schedules["often"][0].seconds == 900
    with pytest.raises(InvalidValue, match=r"Write Cron\('@daily'\)"):
        app.schedule("daily", "@daily", job)
    with pytest.raises(InvalidValue, match="not a datetime"):
        app.schedule("late", "15m", job.options(delay=datetime(2030, 1, 1, tzinfo=UTC)))


PAUSES = {
    "timedelta": lambda end: timedelta(seconds=90),
    "seconds": lambda end: "90",
    "http date": lambda end: format_datetime(end, usegmt=True),
    "datetime": lambda end: end.astimezone(TOKYO),
}


@pytest.mark.parametrize("pause", PAUSES)
@pytest.mark.parametrize("in_step", [True, False])
def test_retry_after_waits_as_the_server_has_asked(pause, in_step, app, sandbox, done):
    sandbox.advance(seconds=1 - sandbox.now.microsecond / 1e6)  # A header has whole seconds.
    began = sandbox.now

    def call() -> None:
        done.append(sandbox.now - began)
        if len(done) == 1:
            raise pickle.loads(pickle.dumps(RetryAfter(PAUSES[pause](began + timedelta(seconds=90)), "429")))

    @app.task(attempts=1)
    def job(ctx: Context) -> None:
        ctx.step(Step("get", attempts=1), call) if in_step else call()

    job.spawn()
    sandbox.advance(minutes=5)
    assert done == [timedelta(0), timedelta(seconds=90)]


def test_a_date_that_has_passed_is_still_a_pause(app, sandbox, done):
    @app.task
    def job() -> None:
        done.append(1)
        raise RetryAfter("Mon, 01 Jan 2001 00:00:00 GMT")

    job.spawn()
    sandbox.advance(seconds=3.5)
    assert len(done) == 4


@pytest.mark.parametrize("header", [None, "soon"])
def test_a_header_that_cannot_be_read_costs_an_attempt(header, app, sandbox, done):
    @app.task(attempts=2)
    def job() -> None:
        done.append(1)
        raise RetryAfter(header)

    handle = job.spawn()
    sandbox.advance(minutes=5)
    with pytest.raises(TaskFailed, match="RetryAfter cannot tell how long to wait"):
        handle.result()
    assert done == [1, 1]


def test_text_that_a_program_passes_on_as_an_answer_is_read_as_it_was_typed(app, sandbox):
    @app.task
    def job(ctx: Context) -> time:
        return ctx.ask("when", "When?", time)

    handle = job.spawn()
    sandbox.drain()
    app.answer(handle, "14.30")
    assert handle.result() == time(14, 30)


class Decision(Enum):
    APPROVE = 1
    REJECT = 2


@pytest.mark.parametrize(("names", "counts"), [(None, True), (["REJECT", "APPROVE"], False)])
def test_an_answer_counts_unless_the_names_of_the_choices_have_changed(names, counts, app, sandbox):
    @app.task
    def job(ctx: Context) -> Decision:
        return ctx.ask("decide", "Pay?", Decision)

    handle = job.spawn()
    sandbox.drain()
    [(stored,)] = rows(app.engine.db_path, "SELECT question FROM waits")
    asked = json.loads(stored)
    del asked["form"]["x-enum-varnames"]  # As an earlier dura has stored it.
    asked["form"] |= {"x-enum-varnames": names} if names else {}
    rows(app.engine.db_path, "UPDATE waits SET question = ?", json.dumps(asked))
    app.answer(handle, 1)
    sandbox.drain()
    assert handle.status() == ("completed" if counts else "sleeping")
