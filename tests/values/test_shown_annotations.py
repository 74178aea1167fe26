"""A value that is refused for want of a declared type can be stored with the annotation that the refusal shows."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, make_dataclass
from datetime import date
from enum import Enum
from pathlib import Path
from typing import Any

import pytest

from dura import NotStorable
from dura.values import as_payload, codec_of, parameters


class Size(Enum):
    SMALL = 1


@dataclass(frozen=True)
class Item:
    name: str


VALUES = [
    {1: "a", 2: "b"},
    (b"\xff", b""),
    ("name", b"\xff", 3),
    (),
    {"a": {1: [(b"x", None)]}, "b": {}, "c": {"d": 1.5}, "e": None, "f": [], "g": "text"},
    [(1, b"x"), (2, None), [b"y"], (1, 2, 3)],
    [{1: b"x"}, {"1": "x"}, {}],
    {(1, b"x"): {date(2026, 1, 1)}, (2, b"y"): frozenset()},
    {Size.SMALL: (Item("a"), Path("b"), True, 1, 1.5)},
    tuple([b"x", "x", 1] * 5),
]
NAMES = {"Any": Any, "date": date, "Path": Path, "Size": Size, "Item": Item}


def shown_for(place: str, call: Any, *args: Any) -> Any:
    with pytest.raises(NotStorable) as refusal:
        call(*args)
    found = re.search(rf"Declare {re.escape(place)} as `(.+)`\.$", str(refusal.value))
    assert found, refusal.value
    return eval(found[1], dict(NAMES))


def through_json(stored: Any) -> Any:
    return json.loads(json.dumps(stored))


@pytest.mark.parametrize("value", VALUES, ids=range(len(VALUES)))
class TestTheShownAnnotationWorks:
    def test_for_a_result(self, value: Any) -> None:
        codec = codec_of(shown_for("result", codec_of(Any).dump, value))
        assert repr(codec.load(through_json(codec.dump(value)))) == repr(value)

    @pytest.mark.parametrize("place", ["one", "*many", "**named"])
    def test_for_an_argument(self, value: Any, place: str) -> None:
        def function(one, *many, **named): ...

        call = {"one": ([value], {}), "*many": ([0, 1, value], {}), "**named": ([0], {"x": value})}[place]
        annotation = shown_for(place, parameters(function).dump, *call)
        function.__annotations__ = {place.lstrip("*"): annotation}
        declared = parameters(function)
        assert declared.load(through_json(declared.dump(*call))) == call

    def test_for_a_field_in_an_event_or_a_message(self, value: Any) -> None:
        annotation = shown_for("Box.item", as_payload, [make_dataclass("Box", [("item", Any)])(value)])
        box = make_dataclass("Box", [("item", annotation)])
        assert codec_of(list[box]).load_input(through_json(as_payload([box(value)]))) == [box(value)]


@pytest.mark.parametrize(
    ("declared", "value", "shown"),
    [
        (dict, {1: "a"}, dict[int, str]),
        (dict[str, Any] | None, {1: "a"}, dict[int, str]),
        (tuple, ("a", b"x"), tuple[str, bytes]),
        (list[dict], [{1: b"x"}], list[dict[int, bytes]]),
    ],
)
def test_a_container_without_the_types_of_its_items_is_shown_with_them(declared, value, shown) -> None:
    assert shown_for("result", codec_of(declared).dump, value) == shown


@pytest.mark.parametrize("value", [{1: "a", "b": "c"}, {1: object()}, (b"x", float("nan"))])
def test_no_annotation_is_shown_where_none_would_work(value: Any) -> None:
    with pytest.raises(NotStorable) as refusal:
        codec_of(Any).dump(value)
    assert "Declare" not in str(refusal.value)
