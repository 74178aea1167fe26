"""Unions as other people's programs have them, with generated values and the JSON that a person would type."""

from collections.abc import Callable
from dataclasses import dataclass, is_dataclass, replace
from enum import Enum
from random import Random
from typing import Any, Final, Literal
from uuid import UUID

from pydantic import BaseModel


@dataclass
class Approve:
    comment: str


@dataclass
class Reject:
    comment: str


@dataclass
class Resize:
    image: str
    width: int


@dataclass
class Delete:
    image: str


@dataclass
class Retry:
    times: int = 3


@dataclass
class Skip:
    times: int = 1


@dataclass
class Pause:
    pass


@dataclass
class Resume:
    pass


@dataclass
class Opened:
    account: str
    kind: Literal["opened"] = "opened"


@dataclass
class Closed:
    account: str
    kind: Literal["closed"] = "closed"


@dataclass
class Review:
    verdict: Approve | Reject


class Paid(BaseModel):
    reference: str


class Declined(BaseModel):
    reference: str


class Refunded(BaseModel):
    reference: str
    cents: int


class Settings(BaseModel):
    theme: str = "light"
    size: int = 10


class Profile(BaseModel):
    theme: str = "dark"
    size: int = 12


class Paging(BaseModel):
    page: int = 1


class Ping(BaseModel):
    pass


class Pong(BaseModel):
    pass


class Card(BaseModel):
    owner: str
    kind: Literal["card"] = "card"


class Cash(BaseModel):
    owner: str
    kind: Literal["cash"] = "cash"


class Receipt(BaseModel):
    payment: Paid | Declined


class Wallet(BaseModel):
    method: Card | Cash


class Priority(Enum):
    LOW = "low"
    HIGH = "high"


class Risk(Enum):
    LOW = "low"
    HIGH = "high"


class Size(Enum):
    SMALL = "small"
    LARGE = "large"


@dataclass(frozen=True, kw_only=True)
class Union:
    """A type that is a union or contains one.

    Attributes:
        annotation: The type that the reader declares.
        members: The members of the union.
        is_distinct: Whether the JSON of every value fits only its own member without a loss.
        wrap: Builds a value of `annotation` around a value of a member, if the union is inside another type.
    """

    annotation: Any
    members: tuple[type, ...]
    is_distinct: bool
    wrap: Callable[[Any], Any] | None = None

    def values(self, random: Random) -> list[Any]:
        """Return one value for each member."""
        values = [_generated(member, random) for member in self.members]
        return list(map(self.wrap, values)) if self.wrap else values

    def typed(self, value: Any, *, with_tag: bool = False) -> Any:
        """Return the JSON that a person would type. It does not use dura, whose mistakes it would repeat."""
        if with_tag and type(value) in self.members and value is not None:
            return {f"${type(value).__name__}": self.typed(value)}
        if isinstance(value, list):
            return [self.typed(item, with_tag=with_tag) for item in value]
        if isinstance(value, BaseModel) or is_dataclass(value):
            return {name: self.typed(item, with_tag=with_tag) for name, item in vars(value).items()}
        if isinstance(value, Enum):
            return value.value
        return str(value) if isinstance(value, UUID) else value


def _either(first: type, second: type, *, is_distinct: bool = False) -> Union:
    return Union(annotation=first | second, members=(first, second), is_distinct=is_distinct)


def _in_list(union: Union) -> Union:
    return replace(union, annotation=list[union.annotation], wrap=lambda value: [value])


def _in_field(union: Union, owner: type, field: str) -> Union:
    return replace(union, annotation=owner, wrap=lambda value: owner(**{field: value}))


def _generated(member: type, random: Random) -> Any:
    if member is type(None):
        return None
    if issubclass(member, Enum):
        return random.choice(list(member))
    if member is int:
        return random.randrange(100, 10**6)  # No field has such a default.
    if member in (str, UUID):
        return member(str(UUID(int=random.getrandbits(128), version=4)))
    words = ["no receipt", "Zoë", "17", "null", "", 'a "b"', "$Reject"]
    return member(**{
        name: _generated(int, random) if name in _NUMBERS else random.choice(words)
        for name in member.__annotations__
        if name != "kind"
    })  # fmt: skip


_NUMBERS: Final = {"width", "times", "cents", "size", "page"}

UNIONS: Final = {
    "dataclasses with equal fields": _either(Approve, Reject),
    "dataclasses with fewer fields first": _either(Delete, Resize, is_distinct=True),
    "dataclasses with fewer fields last": _either(Resize, Delete, is_distinct=True),
    "dataclasses with only defaults": _either(Retry, Skip),
    "dataclasses without fields": _either(Pause, Resume),
    "dataclasses with a literal": _either(Opened, Closed, is_distinct=True),
    "models with equal fields": _either(Paid, Declined),
    "models with fewer fields first": _either(Paid, Refunded, is_distinct=True),
    "models with only defaults": _either(Settings, Profile),
    "models with other defaults": _either(Settings, Paging, is_distinct=True),
    "models without fields": _either(Ping, Pong),
    "models with a literal": _either(Card, Cash, is_distinct=True),
    "model without fields, or dataclass": _either(Ping, Approve, is_distinct=True),
    "optional model": _either(Settings, type(None), is_distinct=True),
    "enums with equal values": _either(Priority, Risk),
    "enums with other values": _either(Priority, Size, is_distinct=True),
    "str or UUID": _either(str, UUID),
    "list of dataclasses": _in_list(_either(Approve, Reject)),
    "list of models": _in_list(_either(Paid, Declined)),
    "list of models with a literal": _in_list(_either(Card, Cash, is_distinct=True)),
    "field of a dataclass": _in_field(_either(Approve, Reject), Review, "verdict"),
    "field of a model": _in_field(_either(Paid, Declined), Receipt, "payment"),
    "field of a model with a literal": _in_field(_either(Card, Cash, is_distinct=True), Wallet, "method"),
}
