"""A generic alias binds its variables in the order in which it declares them."""

from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any, Generic, TypeAliasType, TypeVar, TypeVarTuple

import pytest
from pydantic import BaseModel

from dura.values.codecs.builder import codec_of

T, E = TypeVar("T"), TypeVar("E")
Ts = TypeVarTuple("Ts")


@dataclass
class Ok(Generic[T]):
    value: T


@dataclass
class Err(Generic[E]):
    error: E | None = None


class Page(BaseModel, Generic[T]):
    items: list[T]


Result = TypeAliasType("Result", Err[E] | Ok[T], type_params=(T, E))
Second = TypeAliasType("Second", list[E], type_params=(T, E))
Same = TypeAliasType("Same", T, type_params=(T,))
Row = TypeAliasType("Row", tuple[*Ts, T], type_params=(T, Ts))
Pages = TypeAliasType("Pages", Page[E], type_params=(T, E))

DAY = date(2026, 1, 31)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Result[Decimal, str], Ok(Decimal("4.50"))),
        (Result[Decimal, date], Err(DAY)),
        (Second[int, date], [DAY]),
        (Same[date], DAY),
        (Row[date, Decimal, int], (Decimal(1), 2, DAY)),
        (Pages[int, date], Page[date](items=[DAY])),
    ],
    ids=str,
)
def test_a_value_of_an_alias_comes_back(kind, value):
    assert repr(codec_of(kind).load(codec_of(kind).dump(value))) == repr(value)


def test_a_tag_with_other_type_arguments_still_names_its_class():
    assert codec_of(Result[Any, str]).load({"$Ok[str]": {"value": "paid"}}) == Ok("paid")
