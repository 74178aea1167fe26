"""A payload is read with the help of the class names that its sender has stored."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, make_dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeAliasType, TypedDict, TypeVar
from uuid import UUID

import pytest
from pydantic import BaseModel

from dura import Unfit
from dura.values.codecs.builder import codec_of
from dura.values.codecs.codec import as_new
from dura.values.payloads import as_json, encode_payload, load_named, without_list_marks
from dura.values.stored_json import encode

T = TypeVar("T")


@dataclass(frozen=True)
class Add:
    item: str


@dataclass(frozen=True)
class Remove:
    item: str


@dataclass
class Parcel(Generic[T]):
    content: T


@dataclass
class Letter(Generic[T]):
    content: T


@dataclass
class Edit:
    change: Add | Remove


class Line(TypedDict):
    change: Add | Remove


class Point(NamedTuple):
    item: str


class Paid(BaseModel):
    day: date


Light, Heating = Enum("Light", {"ON": "on", "OFF": "off"}), Enum("Heating", {"ON": "on", "OFF": "off"})
Change = TypeAliasType("Change", Add | Remove)
Addition = TypeAliasType("Addition", Add)

ADD, REMOVE, DAY = Add("tea"), Remove("tea"), date(2026, 1, 31)


def read(kind, sent, *, is_new=True):
    text, classes = encode_payload(sent, "it")
    assert json.loads(text) == as_json(sent)
    arguments = codec_of(kind), json.loads(text), classes and json.loads(classes)
    return as_new(load_named, *arguments) if is_new else load_named(*arguments)


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize(
    ("kind", "sent"),
    [
        (list[Add | Remove], [REMOVE, ADD, REMOVE]),
        (list[Add | Remove] | None, [REMOVE, REMOVE]),
        (list[Add | Remove | None], [None, REMOVE]),
        (list[Add] | list[Remove], [REMOVE]),
        (list[Add] | list[Remove], []),
        (list[list[Add | Remove]], [[ADD], [], [ADD, REMOVE]]),
        (tuple[int, Add | Remove], (1, REMOVE)),
        (dict[int, list[Add | Remove]], {7: [REMOVE], 8: []}),
        (Line, {"change": REMOVE}),
        (tuple[Change, Change, Change | None], (REMOVE, REMOVE, REMOVE)),
        (tuple[Addition, Remove | Addition], (ADD, ADD)),
        (list[Parcel[str] | Letter[str]], [Letter("a"), Parcel("b")]),
        (Add | Point, Point("tea")),
        (Light | Heating, Heating.ON),
        (list[date | str], [DAY, "2026-01-31"]),
        (UUID | str, str(UUID(int=7))),
        (timedelta | float, 5),
        (str | Path, Path("a")),
        (str | Decimal, Decimal(5)),
    ],
)
def test_each_part_keeps_its_class(kind, sent, is_new):
    assert repr(read(kind, sent, is_new=is_new)) == repr(sent)


def test_the_items_of_a_set_keep_their_classes():
    sent = {Heating.ON, Light.ON, Heating.OFF}
    assert read(set[Light | Heating], sent) == sent


@pytest.mark.parametrize(
    ("kind", "sent", "value"),
    [
        (Any, [ADD], [{"item": "tea"}]),
        (dict[str, str], ADD, {"item": "tea"}),
        (str | int, Light.ON, "on"),
        (Light | None, "on", Light.ON),
        (date | int, "2026-01-31", DAY),
        (Add | dict, {"item": "tea"}, ADD),
        (Paid | Add, {"day": DAY}, Paid(day=DAY)),
        (Edit | None, {"change": REMOVE}, Edit(REMOVE)),
    ],
)
def test_plain_json_may_be_on_either_side(kind, sent, value):
    assert read(kind, sent) == read(kind, sent, is_new=False) == value


@pytest.mark.parametrize(
    ("kind", "sent", "used"),
    [
        (Add, REMOVE, ADD),
        (Add | None, REMOVE, ADD),
        (Add | dict, REMOVE, ADD),
        (list[Add], [ADD, REMOVE], [ADD, ADD]),
        (list[Add] | None, [REMOVE], [ADD]),
        (Parcel[str], Letter("a"), Parcel("a")),
        (Light, Heating.ON, Light.ON),
    ],
)
def test_only_a_used_value_is_read_as_a_class_of_another_name(kind, sent, used):
    with pytest.raises(Unfit, match="It was sent as"):
        read(kind, sent)
    assert read(kind, sent, is_new=False) == used


@pytest.mark.parametrize(
    ("kind", "sent"),
    [
        (Add | Remove, {"item": "tea"}),
        (Add | Remove, {"item": "tea", "more": 1}),
        (Add | Remove | dict, {"item": "tea"}),
        (Edit | dict, {"change": {"item": "tea"}}),
        (list[Add | Remove], [ADD, {"item": "tea"}]),
        (Light | Heating, "on"),
    ],
)
def test_only_a_used_value_without_a_name_may_fit_two_members(kind, sent):
    with pytest.raises(Unfit, match="It fits both"):
        read(kind, sent)
    assert read(kind, sent, is_new=False)


def test_the_error_for_a_named_member_is_that_of_its_class_alone():
    order = make_dataclass("Order", [("lines", list[int])])
    refund = make_dataclass("Refund", [("lines", list[str])])
    with pytest.raises(Unfit) as alone:
        codec_of(order).load({"lines": ["tea"]}, is_input=True)
    with pytest.raises(Unfit) as in_union:
        load_named(codec_of(order | refund), {"lines": ["tea"]}, "Order")
    assert str(in_union.value) == str(alone.value)


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize(
    ("kind", "sent"),
    [
        *((list[int] | tuple[int, ...], each) for each in ([1, 2], (1, 2), [], ())),
        (tuple[int, ...] | list[int], [1, 2]),
        (list[int] | set[int], [1, 1]),
        (list[int] | set[int], [1, 2]),
        (list[int] | set[int], {1, 2}),
        (list | tuple[int, ...], [1, 2]),
        (Sequence[int] | set[int], [1, 2]),
        (list[Add] | tuple[Add, ...], [ADD]),
        (list[list[int] | tuple[int, ...]], [[1], (2,), []]),
    ],
)
def test_a_list_stays_a_list_and_nothing_else_becomes_one(kind, sent, is_new):
    assert repr(read(kind, sent, is_new=is_new)) == repr(sent)


def test_a_list_that_fits_no_list_of_the_union_is_read_as_its_tuple():
    assert read(list[date] | tuple[int, ...], [1, 2]) == (1, 2)


@pytest.mark.parametrize(
    ("sent", "as_in_dura_3"),
    [
        ([], None),
        ([None, True, {"id": 1}], None),
        ([1, 2], ["int"]),
        ([[1], (2,)], [["int"]]),
        ([[], [ADD], "a"], [None, ["Add"], "str"]),
        ([{"changes": [ADD]}], [{"changes": ["Add"]}]),
        (ADD, "Add"),
    ],
)
def test_a_message_with_a_list_keeps_the_identity_that_unfinished_tasks_have_stored(sent, as_in_dura_3):
    assert without_list_marks(encode_payload(sent, "it").classes) == (
        as_in_dura_3 and encode(as_in_dura_3, "it")
    )
