"""Long lists of pydantic models are compared a field at a time, and nothing in them changes unnoticed."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field, PlainSerializer, PrivateAttr, SecretStr, model_validator

from dura import NotStorable
from dura.values.codecs.builder import codec_of
from dura.values.codecs.pydantic_columns import ColumnComparison
from dura.values.codecs.pydantic_round_trip import Comparison

pytestmark = pytest.mark.slow

LENGTH = 450
"""More than two batches."""


class Level(IntEnum):
    HIGH = 3


@dataclass
class Box:
    weight: float


class Part(BaseModel):
    count: int = 1
    price: float = 1.5


class Row(BaseModel, extra="allow"):
    number: int = 0
    score: float = 0.0
    unsigned: Annotated[float, PlainSerializer(abs)] = 0.0
    amount: Annotated[Decimal, PlainSerializer(Decimal.normalize)] = Decimal(1)
    rounded: Annotated[float, PlainSerializer(round)] = 1.0
    when: datetime = datetime(2026, 1, 1, tzinfo=UTC)
    parts: list[Part] = []
    pair: tuple[int, float] = (1, 2.0)
    prices: dict[str, float] = {}
    ordered: Annotated[dict[str, int], PlainSerializer(lambda each: dict(sorted(each.items())))] = {}
    box: Box | None = None
    anything: Any = None
    secret: SecretStr | None = None
    left_out: int = Field(0, exclude=True)
    _private: int | None = PrivateAttr(None)


class Plain(BaseModel):
    """The fields of `Row` without its private attribute, which would make dura compare each model alone."""

    model_config = Row.model_config
    __annotations__ = {name: Annotated[each.annotation, each] for name, each in Row.model_fields.items()}


class Table(BaseModel):
    rows: list[Plain]


class Special(Plain):
    pass


def usual(cls, number):
    return cls(number=number, parts=[Part(count=number, price=2.5)], prices={"a": 1.5})


def with_one_changed(cls, place, **fields):
    rows = [usual(cls, number) for number in range(LENGTH)]
    for name, value in fields.items():
        setattr(rows[place], name, value)  # An assignment is not validated.
    return rows


def through_json(annotation, value):
    codec = codec_of(annotation)
    return codec.load(json.loads(json.dumps(codec.dump(value))))


def described(row):
    return repr(row.model_dump(exclude_unset=True, warnings=False)), repr(vars(row) | {"when": None})


@pytest.mark.parametrize("cls", [Plain, Row])
@pytest.mark.parametrize(
    "fields",
    [
        {"number": Level.HIGH},
        {"score": 2},
        {"amount": Decimal("1.50")},
        {"when": datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))},
        {"parts": [Part(), Part(count=2), Part.model_construct(price=2)]},
        {"pair": (1, 2)},
        {"prices": {"b": 1.0, "a": 2}},
        {"ordered": {"b": 1, "a": 2}},
        {"box": Box(3)},
        {"colour": "red"},
    ],
    ids=repr,
)
def test_one_unusual_model_among_many_comes_back_as_it_was(cls, fields):
    rows = with_one_changed(cls, 321, **fields)
    assert codec_of(list[cls]).dump(rows) == [codec_of(cls).dump(row) for row in rows]
    back = through_json(list[cls], rows)
    assert list(map(described, back[319:323])) == list(map(described, rows[319:323]))
    assert back[321].when.isoformat() == rows[321].when.isoformat()

    copies = [cls.model_validate_json(row.model_dump_json(warnings=False)) for row in rows[319:323]]
    assert ColumnComparison().notes([rows[319:323]], [copies]) == {
        0: Comparison().note(rows[319:323], copies)
    }


@pytest.mark.parametrize(
    "fields",
    [
        {"rounded": 1.25},
        {"anything": (1, 2)},
        {"anything": {1: "a"}},
        {"anything": [Decimal(1)]},
        {"secret": SecretStr("hunter2")},
        {"left_out": 1},
        {"colour": {"red"}},
    ],
    ids=repr,
)
def test_one_model_among_many_that_would_change_is_named(fields):
    rows = with_one_changed(Plain, 321, **fields)
    [name] = fields
    with pytest.raises(NotStorable, match=rf"result\[321\] must be .* Plain\.{name}.* would change"):
        codec_of(list[Plain]).dump(rows)
    with pytest.raises(NotStorable, match=rf"Table\.rows\[321\]\.{name}.* would change"):
        codec_of(Table).dump(Table(rows=rows))


def test_a_zero_that_loses_its_sign_among_many_models_is_refused():
    with pytest.raises(NotStorable, match=r"result\[321\] must be Plain that is unchanged"):
        codec_of(list[Plain]).dump(with_one_changed(Plain, 321, unsigned=-0.0))


def test_a_private_attribute_or_a_subclass_among_many_models_is_refused():
    with pytest.raises(NotStorable, match=r"result\[449\] .*_private would change"):
        codec_of(list[Row]).dump(with_one_changed(Row, 449, _private=1))
    with pytest.raises(NotStorable, match=r"result\[450\] must be Plain"):
        codec_of(list[Plain]).dump([*with_one_changed(Plain, 0), Special()])


class Node(BaseModel):
    children: list[Node] = []
    parent: Node | None = Field(None, exclude=True, repr=False)

    @model_validator(mode="after")
    def adopt(self):
        for child in self.children:
            child.parent = self
        return self


def test_models_that_lead_back_to_their_owner_are_stored():
    trees = [Node(children=[Node(children=[Node()]) for _ in range(12)]) for _ in range(3)]
    back = through_json(list[Node], trees)
    assert all(child.parent is tree for tree in back for child in tree.children)
    assert [len(tree.children) for tree in back] == [12, 12, 12]


def test_a_list_of_models_is_measured_before_it_is_written():
    with pytest.raises(NotStorable, match="too large"):
        codec_of(list[Plain]).dump([Plain(anything=["x" * 1_000_000])] * 300)
    with pytest.raises(NotStorable, match="too large"):
        codec_of(list[Plain]).dump([Plain(colour="x" * 1_000_000)] * 300)
    with pytest.raises(NotStorable, match="contains an iterator"):
        codec_of(list[Plain]).dump(with_one_changed(Plain, 321, anything=iter([1])))
