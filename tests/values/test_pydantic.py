"""Types of pydantic come back as they were. Other types do not load pydantic."""

from __future__ import annotations

import json
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, StrEnum
from itertools import count
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    PlainSerializer,
    PositiveInt,
    PrivateAttr,
    RootModel,
    SecretStr,
    TypeAdapter,
    computed_field,
)
from pydantic.dataclasses import dataclass as pydantic_dataclass

from dura import NotStorable, Unfit
from dura.values.codecs.builder import codec_of
from dura.values.payloads import as_json, as_payload, load_named
from dura.values.stored_json import without_notes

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
        with pytest.raises(NotStorable, match="is unchanged after pydantic writes it") as caught:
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


# --- what `==` does not notice -----------------------------------------------------------------------------------------


class Patch(BaseModel, frozen=True):
    name: str | None = None
    email: str | None = Field(default=None, alias="eMail")


@dataclass
class Envelope:
    patch: Patch


class Batch(BaseModel, extra="allow"):
    key: UUID = Field(default_factory=uuid4)
    first: Patch = Patch()
    patches: list[Patch] = []
    by_number: dict[int, Patch] = {}
    distinct: frozenset[Patch] = frozenset()
    envelope: Envelope | None = None


class Patches(RootModel[list[Patch]]):
    pass


class Size(StrEnum):
    SMALL = "s"


class Anything(BaseModel):
    it: Any


class Details(BaseModel, use_enum_values=True):
    at: datetime | None = None
    size: Size = Size.SMALL
    weight: float = 0
    price: Annotated[Decimal, PlainSerializer(float)] = Decimal(0)
    recent: deque[int] = deque()
    ranks: Annotated[dict[str, int], PlainSerializer(lambda ranks: dict(sorted(ranks.items())))] = {}


class Loose(BaseModel):
    name: str = None  # type: ignore[assignment]
    age: int = 0


class Renamed(BaseModel):
    name: str = Field(serialization_alias="title")


def seen(value: Any) -> Any:
    """Everything that a function can find out about a value."""
    if isinstance(value, BaseModel):
        return type(value), sorted(value.model_fields_set), [seen(item) for _, item in value]
    if isinstance(value, Envelope):
        return seen(value.patch)
    if type(value) is dict:
        return [(key, seen(item)) for key, item in value.items()]
    if type(value) in (list, frozenset):
        return [seen(item) for item in (value if type(value) is list else sorted(value, key=repr))]
    return repr(value)


PARTIAL, BERLIN = Patch(name="Ada"), ZoneInfo("Europe/Berlin")
NESTED = Batch.model_validate({
    "patches": [PARTIAL, Patch(eMail=None)], "by_number": {7: PARTIAL}, "distinct": {PARTIAL, Patch()},
    "envelope": Envelope(PARTIAL), "extra": 1,
})  # fmt: skip
CHANGED_IN_PLACE = Batch()
CHANGED_IN_PLACE.patches.append(PARTIAL)
KEPT = [
    PARTIAL, NESTED, CHANGED_IN_PLACE, Patches([PARTIAL]), Loose(age=3), Renamed(name="a"), Details(),
    Details(at=datetime(2026, 7, 1, tzinfo=BERLIN)), Details(at=datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)),
    Details(at=datetime.fromisoformat("2026-10-25T02:30").replace(fold=1)), Details(price=Decimal("1.50"), weight=-0.0),
    Details(ranks={"b": 1, "a": 2}), Details.model_construct(recent=deque([1], maxlen=3)), Details.model_construct(weight=True),
    Anything(it=OrderedDict(a=1)), Anything(it=Counter("aab")), Anything(it=defaultdict(list, a=[1])), Anything(it={Size.SMALL: [Size.SMALL]}),
]  # fmt: skip


@pytest.mark.parametrize("value", KEPT, ids=range(len(KEPT)))
def test_function_sees_what_a_direct_call_would_see(value: Any) -> None:
    assert seen(there_and_back(type(value), value)) == seen(value)


def test_enums_of_the_same_name_in_two_modules_are_told_apart() -> None:
    for kind in [Enum("Status", {"OPEN": "open"}, type=str, module=module) for module in ("orders", "bills")]:
        assert there_and_back(Anything, Anything(it=kind.OPEN)).it is kind.OPEN


def test_json_has_a_note_only_where_one_is_needed_and_is_pydantic_s_without_it() -> None:
    complete = Patch(name="Ada", eMail=None)
    assert codec_of(Patch).dump(complete) == {"name": "Ada", "eMail": None}
    assert codec_of(Patch).load({"name": "Ada", "eMail": None}).model_fields_set == {"name", "email"}
    for value in (PARTIAL, NESTED, Patches([PARTIAL])):
        own = value.model_dump(mode="json", by_alias=True)
        assert without_notes(codec_of(type(value)).dump(value)) == as_json(value) == own


def test_payload_keeps_its_notes_only_for_a_reader_that_names_the_model() -> None:
    payload = as_payload([PARTIAL])
    assert load_named(codec_of(list[Patch]), payload, None)[0].model_fields_set == {"name"}
    for kind in (Any, list[dict[str, str | None]]):
        assert load_named(codec_of(kind), payload, None) == [{"name": "Ada", "eMail": None}]


def test_note_about_a_field_that_is_gone_is_ignored() -> None:
    stored = codec_of(Details).dump(Details(at=datetime(2026, 7, 1, tzinfo=BERLIN)))
    assert codec_of(Patch).load(stored).model_fields_set == set()


@dataclass
class Traced:
    trace: Annotated[str, Field(exclude=True)] = field(default="", compare=False)


class Request(BaseModel):
    traced: Traced


class Keyed(Loose):
    day: date = Field(default_factory=lambda: date(2026, 1, 31))


class Stream(BaseModel):
    numbers: Iterable[int]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (Request(traced=Traced("t1")), "Request.traced.trace would change"),
        (Anything(it=defaultdict(lambda: 1)), "Anything.it would change"),
        (Keyed(), "passes its own validation"),
        (Stream(numbers=count()), "contains an iterator"),
    ],
    ids=range(4),
)
def test_what_cannot_be_kept_is_refused(value: Any, message: str) -> None:
    with pytest.raises(NotStorable, match=message):
        codec_of(type(value)).dump(value)
