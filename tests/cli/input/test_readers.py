"""Durations, numbers and times: ordinary spellings are read, ambiguous ones are refused, and what dura prints reads back."""

from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from email.utils import format_datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import TypeAdapter

from dura.base.clock import to_text
from dura.base.text.display import number
from dura.monitor.format.format_values import ago, at
from dura.parsing.datetimes import parse_date, parse_moment, parse_pause, parse_time_of_day
from dura.parsing.durations import duration, parse_duration
from dura.parsing.numbers import AmbiguousError, parse_integer, parse_number

DAY = 86_400
NOW = datetime(2026, 12, 25, 11, 36, 6, tzinfo=UTC)
OFFSETS = st.builds(timezone, st.integers(-1439, 1439).map(lambda minutes: timedelta(minutes=minutes)))
MOMENTS = st.datetimes(min_value=datetime.fromisoformat("1000-01-02"), timezones=st.just(UTC))

READ = [
    *((parse_duration, text, seconds) for text, seconds in {
        "1h 30m": 5400, "1H30M": 5400, "30M10S": 1810, "5min": 300, "30 days": 30 * DAY, "3mo": 90 * DAY, "1y": 365 * DAY,
        "1y6M": 545 * DAY, "1 hour and 30 minutes": 5400, "1,5h": 5400, ".5h": 1800, "2 Weeks, 1 day": 15 * DAY, "PT15M": 900,
        "P3M": 90 * DAY, "1h30": 5400, "1:30:00": 5400, "0": 0, "0.1s 200ms": 0.3,
    }.items()),
    *((parse_number, text, Decimal(value)) for text, value in {
        "1,234.50": "1234.50", "1.234,50": "1234.50", "12,50": "12.50", "0,125": "0.125", "1234,567": "1234.567", "1.234": "1.234",
        "1\u202f234,5": "1234.5", "1'234.5": "1234.5", "1,234,567": "1234567", "1.234.567": "1234567", "1,23,456.78": "123456.78",
        "\u22125": "-5", "+5": "5", "1e3": "1E+3", "1_000": "1000",
    }.items()),
    *((parse_integer, text, 1234) for text in ("1,234", "1 234", "1234.0", " 01234 ")),
    *((parse_time_of_day, text, time(14, 30)) for text in ("14.30", "14,30", "14h30", "1430", "2:30 pm", "2.30 P.M.", "T14:30")),
    (parse_time_of_day, "9:30", time(9, 30)), (parse_time_of_day, "9h", time(9)),
    (parse_time_of_day, "12am", time(0)), (parse_time_of_day, "12 pm", time(12)),
    (parse_time_of_day, "14.30.15", time(14, 30, 15)), (parse_time_of_day, "14:30 UTC", time(14, 30, tzinfo=UTC)),
    *((parse_date, text, date(2026, 1, 31)) for text in (
        "2026-1-31", "2026/01/31", "20260131", "2026-W05-6", "31.1.2026", "31/01/2026", "1/31/2026", "31 Jan 2026", "January 31st, 2026",
        "Sat, 31-Jan-2026",
    )),
    (parse_date, "01.02.2026", date(2026, 2, 1)),
    *((parse_moment, text, NOW) for text in (
        "2026-12-25 11:36:06 UTC", "2026-12-25t11:36:06z", "20261225T113606Z", "2026-12-25 12:36:06 +0100", "2026-12-25 12:36:06 UTC+1",
        "25.12.2026, 12:36:06 Europe/Berlin", "2026-12-25T12:36:06+01:00[Europe/Berlin]", "Dec 25, 2026 at 6:36:06 AM -05:00",
    )),
    (parse_moment, "2026-12-25 9:30", datetime.fromisoformat("2026-12-25 09:30")),
    (parse_moment, "2026-12-24 24:00", datetime.fromisoformat("2026-12-25")),
    *((parse_pause, text, NOW) for text in (
        "Fri, 25 Dec 2026 11:36:06 GMT", "Friday, 25-Dec-26 11:36:06 GMT", "Fri Dec 25 11:36:06 2026", b"2026-12-25T11:36:06Z",
    )),
    *((parse_pause, pause, 120) for pause in ("120", " 120 ", b"120", "2m", "0:02:00", timedelta(minutes=2), Decimal(120))),
]  # fmt: skip


@pytest.mark.parametrize(
    ("read", "text", "value"), READ, ids=[f"{each[0].__name__} {each[1]!a}" for each in READ]
)
def test_an_ordinary_spelling_gives_the_value(read, text, value):
    found = read(text)
    assert found == value
    assert not isinstance(value, Decimal) or str(found) == str(value)


@pytest.mark.parametrize(
    ("read", "text", "readings"),
    [
        (parse_duration, "3M", "3min or 3mo"), (parse_duration, "1y 6m", "6min or 6mo"), (parse_duration, "1:30", "1h30m or 1m30s"),
        (parse_duration, "1,500s", "1500 or 1.5"), (parse_number, "1,234", "1234 or 1.234"), (parse_integer, "1.000", "1000 or 1"),
        (parse_time_of_day, "14.5", "14:05, 14:30 or 14:50"), (parse_date, "01/02/2026", "2026-01-02 or 2026-02-01"),
        (parse_moment, "2026-10-25 02:30 Europe/Berlin", "2026-10-25 02:30:00+02:00 or 2026-10-25 02:30:00+01:00"),
    ],
)  # fmt: skip
def test_an_ambiguous_spelling_is_refused_with_readings_that_can_be_typed(read, text, readings):
    with pytest.raises(AmbiguousError) as refused:
        read(text)
    assert readings in str(refused.value)
    first, second = readings.rpartition(", ")[2].split(" or ")
    assert read(first + "s" * (text == "1,500s")) != read(second + "s" * (text == "1,500s"))


@pytest.mark.parametrize(
    ("read", "text"),
    [
        *((parse_duration, text) for text in ("", "5", "1h3", "-1d", "P", "PT", "5 fortnights", "1e3d", "9" * 2000 + "s")),
        *((parse_number, text) for text in ("", "nan", "inf", "1,2,3", "1,234,5", "12,", "1.234.5", "5 apples")),
        *((parse_integer, text) for text in ("1.5", "12,50", "1e999999999")),
        *((parse_time_of_day, text) for text in ("25:00", "14:30.5", "13 pm", "930 pm", "14:30 Europe/Berlin", "14:30 +25:00")),
        *((parse_date, text) for text in ("31.01.26", "2026-02-30", "Mon, 31 Jan 2026", "31 Foo 2026", "13/13/2026")),
        *((parse_moment, text) for text in ("2026-12-25+02:00", "2026-03-29 02:30 Europe/Berlin", "2026-12-25 9:30 CST", "11:36")),
        *((parse_pause, pause) for pause in (None, "soon", float("nan"), "2026-12-25 11:36", NOW.replace(tzinfo=None))),
    ],
    ids=lambda each: getattr(each, "__name__", f"{each!r:.40}"),
)  # fmt: skip
def test_text_without_a_reading_is_refused(read, text):
    with pytest.raises(ValueError, match=r"\w"):
        read(text)


def test_a_capital_m_means_minutes_where_months_make_no_sense():
    assert parse_duration("5M", short=True) == 300


@given(st.floats(0, 1e10))
def test_a_printed_duration_reads_back(seconds):
    read = parse_duration(printed := duration(seconds))
    assert duration(read + 1e-9) == printed or read == 0
    assert seconds * 0.9 - 1 < read <= seconds + 1e-9


@given(st.timedeltas(timedelta(0), timedelta(days=50_000)))
def test_a_timedelta_reads_back_as_python_and_pydantic_print_it(length):
    for printed in (str(length), TypeAdapter(timedelta).dump_python(length, mode="json")):
        assert timedelta(seconds=parse_duration(printed)) == length


@given(st.integers(-(10**30), 10**30))
def test_a_printed_count_reads_back(count):
    assert parse_integer(number(count)) == count


@given(st.decimals(-(10**12), 10**12, places=2))
def test_an_amount_reads_back_as_any_country_prints_it(amount):
    for marks in (",.", ".,", " ,", "'."):
        assert parse_number(f"{amount:,}".translate(str.maketrans(",.", marks))) == amount


@given(st.floats(allow_nan=False, allow_infinity=False))
def test_a_printed_float_reads_back(value):
    assert float(parse_number(repr(value))) == value


@given(MOMENTS)
def test_a_printed_time_reads_back(moment):
    assert parse_moment(to_text(moment)) == moment
    whole = moment.replace(microsecond=0)
    assert parse_moment(f"{moment:%Y-%m-%d %H:%M:%S} UTC") == whole
    assert parse_pause(format_datetime(moment, usegmt=True)) == whole


@given(
    st.datetimes(timezones=st.none() | OFFSETS),
    st.sampled_from("T _"),
    st.sampled_from(["hours", "minutes", "milliseconds", "auto"]),
)
def test_iso_8601_is_read_as_python_reads_it(moment, separator, precision):
    text = moment.isoformat(separator, precision)
    assert repr(parse_moment(text)) == repr(datetime.fromisoformat(text))
    assert parse_date(text[:10]) == moment.date()
    assert repr(parse_time_of_day(text[11:])) == repr(time.fromisoformat(text[11:]))


@given(st.integers(-150 * 1440, 150 * 1440))
def test_the_short_times_of_lists_read_back(minutes):
    moment = NOW.replace(second=0) + timedelta(minutes=minutes)
    assert parse_moment(at(moment, NOW), NOW) == moment.replace(tzinfo=None)  # The caller adds the zone.
    if -1440 < minutes < 0:
        assert parse_moment(f"{ago(moment, NOW)} ago", NOW) == moment.replace(second=NOW.second)


@given(
    st.lists(
        st.sampled_from(
            [*"0129-+:.,/ TWZMhm[]", "12", "2026", "2026-12-25", "9999-12-31", "Dec", "pm", "UTC", "ago"]
        ),
        max_size=9,
    )
)
def test_a_reader_raises_nothing_but_value_errors(parts):
    for read in (parse_duration, parse_number, parse_integer, parse_date, parse_time_of_day, parse_pause):
        try:
            assert read("".join(parts)) is not None
        except ValueError as error:
            assert str(error)  # noqa: PT017 - both outcomes are right
