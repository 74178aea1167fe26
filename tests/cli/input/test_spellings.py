"""Booleans, dates at midnight, long fractions, periods and ages, wherever they are typed."""

from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any, Literal

import pytest

from dura import InvalidValue, Rate
from dura.app.calls.received_values import read_payload
from dura.cli import argument_types
from dura.filters import parse
from dura.values.codecs.builder import codec_of, form_of
from dura.values.parse_typed_input import fit_answer, read_answer


@dataclass
class Share:
    amounts: list[Decimal | None]
    part: float


@pytest.mark.parametrize(
    ("words", "value"), [("yes Y TRUE t On 1 1.0 WAHR", True), ("No n False F off 0 0.0 FAUX", False)]
)
def test_a_boolean_is_read_alike_in_answers_json_and_messages(words: str, value: bool) -> None:
    for word in words.split():
        assert read_answer(form_of(bool), word) is value
        assert fit_answer(form_of(list[bool | None]), [word])[0] is value
        assert read_payload(codec_of(bool), word, None) is value
    assert fit_answer(form_of(bool), int(value)) is value


@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        (bool | int, "1", 1),
        (bool | int, "1.0", 1),
        (bool | int, "on", True),
        (bool | str, "on", "on"),
        (bool | str, "1", "1"),
        (Literal[True, "later"], "yes", True),
        (date, "2026-01-31T00:00:00.000", "2026-01-31"),
        (date | datetime, "31.01.2026 0:00", "2026-01-31T00:00:00"),
    ],
    ids=str,  # Python gives every union the same name.
)
def test_a_loose_spelling_counts_only_if_no_other_type_takes_it(kind: Any, text: str, value: Any) -> None:
    assert repr(read_answer(form_of(kind), text)) == repr(value)
    assert repr(fit_answer(form_of(kind), text)) == repr(value)


@pytest.mark.parametrize(
    ("kinds", "text", "value"),
    [
        ((datetime, timedelta), "20260131", "2026-01-31T00:00:00"),
        ((datetime, timedelta), "90", 90),
        ((datetime, Decimal), "20260131", "2026-01-31T00:00:00"),
        ((datetime, timedelta, date), "20260131", "2026-01-31"),
        ((datetime, date), "2026-01-31 12:00", "2026-01-31T12:00:00"),
        ((date, timedelta, datetime), "20260131", "2026-01-31"),
        ((timedelta, datetime, date), "20260131", 20260131),
        ((timedelta, date), "20260131", 20260131),
    ],
)
def test_formats_are_tried_as_declared_but_a_date_before_a_datetime(
    kinds: tuple[type, ...], text: str, value: Any
) -> None:
    assert read_answer({"anyOf": [form_of(kind) for kind in kinds]}, text) == value


@pytest.mark.parametrize(
    ("kind", "value"), [(bool, 2), (bool, ""), (bool, 0.5), (date, "2026-01-31T23:00:00Z")]
)
def test_a_value_that_would_change_is_refused(kind: Any, value: Any) -> None:
    with pytest.raises(InvalidValue, match="must be"):
        fit_answer(form_of(kind), value)


def test_a_long_fraction_is_the_nearest_float_unless_a_decimal_is_wanted() -> None:
    text = '{"amounts": [12345678901234567.89, 0.5], "part": 33.3333333333333333}'
    assert read_answer(form_of(Share), text) == {"amounts": ["12345678901234567.89", 0.5], "part": 100 / 3}


def test_a_filter_takes_the_words_for_booleans_and_searches_for_digits() -> None:
    assert parse("acknowledged:off") == parse("acknowledged:no")
    assert parse("acknowledged:1")[0].field == "text"


def test_a_capital_m_in_an_age_is_minutes_and_the_command_says_so(capsys: pytest.CaptureFixture[str]) -> None:
    assert argument_types.conditions("age>30M") == parse("age>30min")
    assert "For months, write 30mo" in capsys.readouterr().err
    assert parse("age>1y3M") == parse("age>1y3mo")


@pytest.mark.parametrize(
    ("per", "seconds"), [("second", 1), ("minute", 60), ("Hour", 3_600), ("day", 86_400)]
)
def test_the_period_of_a_rate_may_be_a_unit(per: str, seconds: int) -> None:
    assert Rate("crm", 5, per=per).demand("crm") == Rate("crm", 5, per=seconds).demand("crm")
