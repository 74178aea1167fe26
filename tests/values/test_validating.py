"""pydantic checks each part of a new value against its own `Annotated`, as the member that was read."""

from dataclasses import dataclass, field
from datetime import date, timedelta
from decimal import Decimal
from typing import (
    Annotated,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    TypeAliasType,
    TypedDict,
    TypeVar,
)

import pytest
from annotated_types import Le, MaxLen, MinLen, Predicate
from pydantic import AfterValidator, BaseModel, Field

from dura import Unfit
from dura.values import constraints as validating
from dura.values.constraints import validate

T = TypeVar("T")
Percent = Annotated[int, Field(le=50)]
Several = TypeAliasType("Several", list[T], type_params=(T,))


@dataclass
class Approve:
    amount: Percent
    ticket: Annotated[str, MinLen(4)] = ""
    reasons: Annotated[list[str], MinLen(1)] = field(default_factory=list)


class Reject(BaseModel):
    reason: str = ""


@dataclass
class Box(Generic[T]):
    content: T


@dataclass
class Part:
    share: Percent
    parts: list[Part]


class Offer(TypedDict):
    discount: NotRequired[Percent]


class Pair(NamedTuple):
    share: Percent


@pytest.mark.parametrize(
    ("kind", "valid", "invalid"),
    [
        (Percent, 50, 51),
        (Percent | None, None, 51),
        (Percent | Decimal, Decimal(51), 51),
        (Percent | Annotated[int, Field(ge=100)], 100, 51),
        (Annotated[int | Literal["all"], Field(le=9)], "all", 10),
        (Annotated[timedelta, Le(timedelta(days=14))], timedelta(days=3), timedelta(days=400)),
        (Annotated[date, Field(ge=date(2026, 1, 2))], date(2026, 1, 9), date(1999, 1, 9)),
        (Annotated[str, Field(pattern=r"^\pL+$")], "Zoë", "../7"),
        (Annotated[str, Field(pattern=r"^\d{4}$")], "1234", "1234\n"),
        (Annotated[str, Predicate(str.isupper)], "EUR", "eur"),
        (Annotated[str, AfterValidator({"tea": 3}.__getitem__)], "tea", "milk"),
        (Approve | Reject, Approve(20), Approve(5000)),
        (Approve, Approve(20, "T-12"), Approve(20, "T")),
        (Box[Percent], Box(5), Box(51)),
        (Part, Part(1, [Part(2, [])]), Part(1, [Part(51, [])])),
        (Offer, {}, {"discount": 51}),
        (Annotated[list[Offer], MaxLen(1)], [{}], [{}, {}]),
        (Pair, Pair(5), Pair(51)),
        (tuple[int, Percent], (51, 5), (5, 51)),
        (dict[Percent, list[Approve]], {5: [Approve(5)]}, {5: [Approve(51)]}),
        (dict[Percent, int], {5: 51}, {51: 5}),
        (list[Percent] | list[str], ["a"], [51]),
        (Several[Percent], [5], [5, 51]),
        (NewType("Share", Percent), 5, 51),
    ],
)
def test_a_value_is_refused_only_if_it_breaks_a_constraint(kind, valid, invalid):
    validate(kind, valid)
    with pytest.raises(Unfit, match="is not valid"):
        validate(kind, invalid)


def test_the_reason_names_the_place_and_the_bound_but_not_the_value():
    with pytest.raises(Unfit, match=r"\[1\]\.amount: .* 50") as refused:
        validate(list[Approve], [Approve(1), Approve(7331)])
    assert "7331" not in str(refused.value)


def test_without_pydantic_nothing_is_checked(monkeypatch):
    monkeypatch.setattr(validating, "find_spec", lambda name: None)
    validate(Annotated[int, Le(50)], 51)
