"""Filters on the end of tasks, and words that look like terms: which are refused, which are text, and what is said of them."""

from datetime import UTC, datetime

import pytest

from dura.errors import InvalidFilter
from dura.filters import parse, to_line
from dura.filters.formatter import why_nothing
from dura.records import Condition

pytestmark = pytest.mark.core


def text(value: str) -> tuple[Condition, ...]:
    return (Condition(field="text", values=(value,)),)


@pytest.mark.parametrize(
    "moment",
    [
        "2026-01-31 9:30", "2026-01-31T09:30Z", "31.01.2026 9:30 am", "2026-01-31 10:30 +01:00", "2026-01-31 09:30:00 UTC",
        "2026-01-31 10:30 Europe/Berlin", '"Jan 31, 2026 9:30"',
    ],
)  # fmt: skip
def test_a_moment_is_read_up_to_its_zone(moment: str) -> None:
    after = Condition(field="ended", relation=">", moment=datetime(2026, 1, 31, 9, 30, tzinfo=UTC))
    assert parse(f"ended>{moment} 17") == (after, *text("17"))
    assert to_line((after,)) == "ended>2026-01-31T09:30Z"


def test_an_end_is_compared_with_an_age_or_a_day() -> None:
    assert parse("ended<1h 30m ago") == (Condition(field="ended", relation="<", amount=5400),)
    assert parse("ended<2026-01-31 17") == parse("ended<2026-01-31T00:00 17")


@pytest.mark.parametrize(
    ("word", "advice"),
    [
        ("finished<1h", "ended<1h"), ("finished:1h", "ended<1h"), ("created>2026-01-31", "age>5m"), ("retries>3", "attempts>2"),
        ("took>5s", "age, ended, attempts"), ("ended:1h", "ended<1h"), ("ended:>1h", "ended<1h"), ("age=5m", "age>5m"),
        ("state=failed", "state:failed"), ("state!=failed", "state:failed"), ("acknowledged=no", "acknowledged:no"),
    ],
)  # fmt: skip
def test_a_mistaken_term_is_refused_with_what_works_and_how_to_search_for_it(word: str, advice: str) -> None:
    with pytest.raises(InvalidFilter, match=advice) as refused:
        parse(f"name:job {word}")
    assert parse(str(refused.value).rpartition(" write ")[2]) == text(word)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("ended <1h", "no spaces"), ("ended>yesterday", "neither an age nor a date"), ("ended>9:30", "neither an age"),
        ("ended>2026-01-31 25:00", "not a time of day"), ("ended>2026-02-30", "not a valid date"),
        ("ended<5", "no unit"),
        ("ended>2026-01-31 9:30 CST", "different zones"),
        ("ended>0001-01-01 0:00 +01:00", "outside the supported range of dates"),
        ("acknowledged:", "needs a value"), ("acknowledged:yes,maybe", "neither yes nor no"),
    ],
)  # fmt: skip
def test_an_end_that_cannot_be_read_is_refused(line: str, words: str) -> None:
    with pytest.raises(InvalidFilter, match=words):
        parse(line)


@pytest.mark.parametrize(
    "word",
    [
        "order:17", "amount>100", "name=bob", "id=17", "cache:5m", "retry:3", "done:2026-01-31", "ended:order_17",
        "acknowledged:17", "extended:7", "colour = red",
    ],
)  # fmt: skip
def test_what_may_be_a_key_stays_text_and_is_explained_if_nothing_is_found(word: str) -> None:
    assert parse(word) == text(word)
    assert (
        why_nothing(parse(word))[0]
        == f"{word} is not a valid FIELD:VALUE term, so it was searched for as text"
    )


def test_addresses_and_plain_words_need_no_explanation() -> None:
    for line in ("https://example.org/a?age=5m", "ord 17", "12:30"):
        assert (parse(line), why_nothing(parse(line))) == (text(line), ())


def test_a_capital_m_after_a_space_is_the_unit_of_an_age_and_is_ambiguous():
    with pytest.raises(InvalidFilter, match="minutes or months"):
        parse("age>5 M")
