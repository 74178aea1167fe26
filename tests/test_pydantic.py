"""Types of pydantic come back as they were. Other types do not load pydantic."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID

import pytest
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    PositiveInt,
    PrivateAttr,
    RootModel,
    SecretStr,
    TypeAdapter,
    computed_field,
)
from pydantic.dataclasses import dataclass as pydantic_dataclass

from dura import NotStorable, Unfit
from dura.values import codec_of

T = TypeVar("T")


class Line(BaseModel):
    name: str
    price: Decimal = Decimal(0)


class Order(BaseModel):
    model_config = ConfigDict(frozen=True)

    key: UUID
    lines: list[Line]
    placed: datetime
    city: str = Field(alias="deliveredTo")
    kind: Literal["new", "again"] = "new"
    link: HttpUrl | None = None

    @computed_field
    def total(self) -> Decimal:
        return sum((line.price for line in self.lines), Decimal(0))


class Strict(BaseModel):
    model_config = ConfigDict(strict=True)

    day: date
    names: set[str]


class Page(BaseModel, Generic[T]):
    items: list[T]


class Names(RootModel[list[str]]):
    pass


class Login(BaseModel):
    password: SecretStr


class Counted(BaseModel):
    _calls: int = PrivateAttr(0)


class Excluded(BaseModel):
    note: str = Field("", exclude=True)


@pydantic_dataclass
class Point:
    x: PositiveInt


ORDER = Order(key=UUID(int=1), lines=[Line(name="a", price=Decimal("1.5"))], placed=datetime(2026, 1, 31, tzinfo=UTC), deliveredTo="Köln",
              link=HttpUrl("https://example.com/a"))  # fmt: skip


def there_and_back(annotation: Any, value: Any) -> Any:
    codec = codec_of(annotation)
    return codec.load(json.loads(json.dumps(codec.dump(value))))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Order, ORDER),
        (Order | None, ORDER),
        (list[Order], [ORDER]),
        (Strict, Strict(day=date(2026, 1, 31), names={"a"})),
        (Page[Line], Page[Line](items=[Line(name="a")])),
        (Names, Names(["a"])),
        (Point, Point(x=1)),
        (Line | Point, Point(x=1)),
        (HttpUrl, HttpUrl("https://example.com/a")),
        (Annotated[int, Field(gt=0)], 5),
    ],
    ids=repr,
)
def test_value_comes_back_equal_and_of_the_same_type(annotation: Any, value: Any) -> None:
    back = there_and_back(annotation, value)
    assert back == value
    assert type(back) is type(value)


def test_what_the_json_lacks_is_not_lost_in_silence() -> None:
    counted = Counted()
    counted._calls = 5
    for value in (Login(password=SecretStr("hunter2")), counted, Excluded(note="kept")):
        with pytest.raises(NotStorable, match="comes back equal") as caught:
            codec_of(type(value)).dump(value)
        assert "hunter2" not in str(caught.value)


def test_value_of_another_class_is_refused() -> None:
    class Special(Line):
        discount: int = 0

    for value in (Special(name="a"), {"name": "a"}, 5):
        with pytest.raises(NotStorable, match="must be Line"):
            codec_of(Line).dump(value)


def test_stored_value_that_the_model_no_longer_accepts_is_reported() -> None:
    with pytest.raises(Unfit, match="must be Line"):
        codec_of(Line).load({"title": "a"})


def test_standard_types_never_go_through_pydantic(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*args: Any, **kwargs: Any) -> None:
        raise AssertionError

    monkeypatch.setattr(TypeAdapter, "__init__", refuse)
    value = {"a": (1, Decimal("1.0"))}
    assert there_and_back(dict[str, tuple[int, Decimal]], value) == value
    with pytest.raises(AssertionError):
        codec_of(Page[date])


def test_schema_of_an_enum_names_its_members_in_the_order_of_their_values() -> None:
    class Decision(Enum):
        REJECT = 2
        APPROVE = 1

    class Review(BaseModel):
        decision: Decision

    for schema in (codec_of(Decision).schema(), codec_of(Review).schema()["$defs"]["Decision"]):
        assert (schema["enum"], schema["x-enum-varnames"]) == ([2, 1], ["REJECT", "APPROVE"])
