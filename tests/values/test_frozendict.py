"""A frozendict is stored like a dict, and comes back as the declared type."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from typing import Any, TypedDict
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

from dura import Context, Dura, NotStorable, Step, Unfit
from dura.testing import Sandbox
from dura.values.codecs.builder import codec_of
from dura.values.stored_json import decode, encode

pytestmark = pytest.mark.core

RATES = frozendict(eur=Decimal("1.1"))
NOON = datetime(2027, 1, 8, 12, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass(frozen=True)
class Request:
    url: str
    headers: Mapping[str, str] = frozendict()


class Counts(TypedDict):
    sent: int


class Plan(BaseModel):
    times: frozendict[str, datetime]
    labels: Mapping[str, str] = frozendict(team="shop")
    extra: Any = None


def round_trip(kind, value):
    codec = codec_of(kind)
    return codec.load(decode(encode(codec.dump(value), "value")))


@pytest.mark.parametrize(
    ("kind", "value", "back"),
    [
        (frozendict[str, Decimal], RATES, RATES),
        (frozendict, frozendict(a=[1]), frozendict(a=[1])),
        (frozendict[date, int], frozendict({date(2027, 1, 8): 1}), frozendict({date(2027, 1, 8): 1})),
        (frozenset[frozendict[str, int]], frozenset({frozendict(a=1)}), frozenset({frozendict(a=1)})),
        (dict[str, int] | frozendict[str, int], frozendict(a=1), frozendict(a=1)),
        (frozendict[str, int] | dict[str, int], {"a": 1}, {"a": 1}),
        (Mapping[str, Decimal], RATES, dict(RATES)),
        (Mapping[str, int] | Request, frozendict(a=1), {"a": 1}),
        (Counts, frozendict(sent=1), {"sent": 1}),
        (Any, [frozendict(a=frozendict(b=1))], [{"a": {"b": 1}}]),
        (Request, Request("u"), Request("u", {})),
        (
            Plan,
            Plan(times=frozendict(start=NOON), extra=frozendict(a=1)),
            Plan(times=frozendict(start=NOON), labels={"team": "shop"}, extra={"a": 1}),
        ),
    ],
    ids=str,
)
def test_it_comes_back_equal_and_as_the_declared_type(kind, value, back):
    found = round_trip(kind, value)
    assert found == value
    assert repr(found) == repr(back)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (frozendict[str, int], {"a": 1}),
        (frozendict[str, int], frozendict(a="1")),
        (Any, frozendict({1: 1})),
        (Any, {frozendict(a=1): 1}),
        (Any, RATES),
    ],
    ids=str,
)
def test_what_would_not_come_back_is_refused(kind, value):
    with pytest.raises(NotStorable):
        codec_of(kind).dump(value)


def test_it_counts_for_the_limit_of_nesting():
    value = frozendict()
    for _ in range(1_001):
        value = frozendict(inner=value)
    with pytest.raises(NotStorable, match="nested"):
        codec_of(frozendict).dump(value)


@pytest.mark.parametrize(
    ("kind", "value"), [(set[Request], {Request("u")}), (dict[Request, int], {Request("u"): 1})], ids=str
)
def test_a_mapping_that_needs_its_hash_says_what_to_declare(kind, value):
    with pytest.raises(Unfit, match="Declare that as a `frozendict`"):
        round_trip(kind, value)


def test_the_first_execution_and_the_replay_get_the_same_values():
    app, seen = Dura("unused.db"), []

    @app.task
    def convert(ctx: Context, request: Request, options):
        declared = ctx.step(Step("declared", returns=frozendict[str, Decimal]), lambda: RATES)
        plain = ctx.step("plain", lambda: frozendict(a=1))
        seen.append(
            repr([request, options, declared, plain, ctx.wait_for_event("rates", frozendict[str, Decimal])])
        )
        ctx.sleep("replay", "1h")

    with Sandbox() as sandbox:
        app.emit("rates", RATES)
        convert.spawn(Request("u"), frozendict(fast=True))
        sandbox.advance(hours=2)
    assert seen == [repr([Request("u", {}), {"fast": True}, RATES, {"a": 1}, RATES])] * 2
