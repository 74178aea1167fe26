"""An enum's `_missing_` may make members that the class does not declare."""

from enum import Enum, StrEnum

import pytest

from dura import Context, Unfit
from dura.values.codecs.builder import codec_of


class Status(StrEnum):
    PAID = "paid"

    @classmethod
    def _missing_(cls, value):
        member = str.__new__(cls, value)
        member._name_, member._value_ = value.upper(), value
        return member


class Plan(Enum):
    BASIC, UNKNOWN = "basic", "unknown"

    @classmethod
    def _missing_(cls, value):
        return cls.UNKNOWN


def test_made_member_is_read_back_as_argument_and_result(app):
    def charge(status: Status) -> Status:
        return status

    @app.task
    def order(ctx: Context, status: Status) -> Status:
        return ctx.step("charge", charge, status)

    result = order.spawn(Status("with_points")).result()
    assert (type(result), result.value) == (Status, "with_points")


@pytest.mark.parametrize(("kind", "stored"), [(Plan, "gold"), (Status, 3)])
def test_value_does_not_fit_if_missing_returns_a_fallback_or_raises(kind, stored):
    with pytest.raises(Unfit):
        codec_of(kind).load(stored)


@pytest.mark.parametrize(
    ("kind", "stored", "read_as"),
    [(Status | str, "other", str), (Status | Plan, "basic", Plan), (Status | Plan, "other", Status)],
)
def test_union_prefers_its_other_types_for_a_value_without_a_tag(kind, stored, read_as):
    assert type(codec_of(kind).load(stored)) is read_as
