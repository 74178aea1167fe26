"""Scalars of numpy and pandas are stored as Python's own values, and other classes can be registered."""

from collections import Counter, deque
from collections.abc import Iterator
from datetime import date, datetime, timedelta
from fractions import Fraction
from typing import Annotated, Any, Literal
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, PlainSerializer, PlainValidator

from dura import InvalidValue, NotStorable, Unfit, register_type
from dura.values.codecs.builder import codec_of, forget_annotations
from dura.values.codecs.codec import registered
from dura.values.codecs.signatures import returns
from dura.values.payloads import as_json
from dura.values.stored_json import decode, encode

np = pytest.importorskip("numpy")
pd = pytest.importorskip("pandas")


def there_and_back(annotation: Any, value: Any) -> Any:
    codec = codec_of(annotation)
    return codec.load(decode(encode(codec.dump(value), "it")))


NOON = datetime(2026, 1, 31, 12, tzinfo=ZoneInfo("Europe/Berlin"))
NAIVE = NOON.replace(tzinfo=None)
PLAIN = [
    (np.True_, True), (np.int8(-3), -3), (np.uint64(2**64 - 1), 2**64 - 1), (np.float64(0.1), 0.1), (np.float32(0.5), 0.5),
    (np.longdouble(2), 2.0), (np.str_("a"), "a"),
]  # fmt: skip
TYPED = [
    (np.bytes_(b"a"), b"a"), (np.datetime64("2026-01-31"), date(2026, 1, 31)), (np.datetime64("2026-01-31T12", "ns"), NAIVE),
    (np.timedelta64(5000, "ns"), timedelta(microseconds=5)), (pd.Timestamp(NOON), NOON), (pd.Timedelta(hours=1), timedelta(hours=1)),
]  # fmt: skip


@pytest.mark.parametrize(("value", "own"), PLAIN + TYPED, ids=repr)
def test_scalar_comes_back_as_the_type_that_is_declared(value: Any, own: Any) -> None:
    for annotation in (type(own), type(own) | None):
        assert repr(there_and_back(annotation, value)) == repr(own)
    assert as_json(value) == as_json(own)


@pytest.mark.parametrize(("value", "own"), PLAIN, ids=repr)
def test_scalar_needs_no_annotation_if_json_has_its_type(value: Any, own: Any) -> None:
    assert repr(codec_of(Any).dump({np.str_("a"): [value]})) == repr({"a": [own]})
    assert encode({np.int64(1): (value,)}, "it") == encode({1: [own]}, "it")


@pytest.mark.parametrize(
    "value", [np.True_, np.int32(5), np.float32(0.1), pd.Timestamp(NAIVE), pd.Timedelta(days=1)], ids=repr
)
def test_annotation_may_name_the_scalar_s_own_type(value: Any) -> None:
    assert repr(there_and_back(type(value), value)) == repr(value)


def test_scalar_fits_a_literal() -> None:
    assert there_and_back(Literal[1, 2], np.int64(2)) == 2


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (str, np.True_, "must be str, not numpy.bool"),
        (int, np.timedelta64(5, "ns"), "cannot hold this value exactly"),
        (datetime, pd.Timestamp(NAIVE) + pd.Timedelta(1), "cannot hold this value exactly"),
        (timedelta, pd.Timedelta(1), "cannot hold this value exactly"),
        (datetime, pd.NaT, "not pandas.NaTType"),
        (datetime, np.datetime64("NaT", "s"), "cannot hold this value exactly"),
        (Any, pd.NA, "not pandas.NAType"),
        (Any, [np.float64("nan")], "finite number"),
        (float, np.float32("inf"), "a finite float"),
        (np.float32, 0.1, "must be float32"),
        (Any, pd.Timestamp(NAIVE), "Name its type"),
        (Any, np.zeros(2), "dura.register_type"),
        (dict[str, int], Counter("a"), "read back as dict"),
    ],
    ids=range(13),
)
def test_value_that_would_lose_something_is_refused_with_advice(
    annotation: Any, value: Any, message: str
) -> None:
    with pytest.raises(NotStorable, match=message):
        codec_of(annotation).dump(value)


class Table(BaseModel):
    frame: Annotated[
        Any, PlainValidator(lambda it: pd.DataFrame(it)), PlainSerializer(lambda it: it.to_dict("list"))
    ]
    total: Any = None


def test_table_in_a_model_is_stored_if_its_serializer_loses_nothing() -> None:
    back = there_and_back(Table, Table(frame={"a": [1, 2]}, total=np.int64(3)))
    assert (back.frame["a"].tolist(), back.total) == ([1, 2], 3)
    with pytest.raises(NotStorable, match=r"Table\.frame would change"):
        codec_of(Table).dump(Table(frame=pd.DataFrame({"a": [1]}, index=["x"])))


@pytest.fixture
def forgets_types() -> Iterator[None]:
    yield
    registered.clear()
    forget_annotations()


@pytest.mark.usefixtures("forgets_types")
def test_registered_type_is_stored_wherever_it_is_declared() -> None:
    def share() -> list[Fraction | None]:
        return [Fraction(1, 3), None]

    with pytest.raises(InvalidValue, match="register_type"):
        returns(share)
    register_type(Fraction, encode=str, decode=Fraction)
    register_type(deque, encode=lambda it: [list(it), it.maxlen], decode=lambda it: deque(*it))
    assert returns(share).dump(share()) == as_json(share()) == ["1/3", None]
    assert returns(share).load(["1/3", None]) == share()
    assert there_and_back(dict[str, Fraction | str], {"a": "1/3"}) == {"a": "1/3"}
    assert there_and_back(deque[int], deque([1], 5)).maxlen == 5
    with pytest.raises(Unfit, match="the decoder from register_type accepts"):
        codec_of(Fraction).load("a third")


@pytest.mark.usefixtures("forgets_types")
@pytest.mark.parametrize(
    ("encoder", "decoder", "message"),
    [
        (len, Fraction, "that the encoder from register_type accepts"),
        (
            Fraction.as_integer_ratio,
            Fraction,
            r"\(as the encoder of Fraction returns it\) must be a JSON value",
        ),
        (lambda _: None, Fraction, "does not return None"),
        (str, int, "that the decoder from register_type accepts"),
        (str, str, "must return exactly the type that was encoded"),
    ],
)
def test_value_that_its_registered_functions_cannot_bring_back_is_refused(
    encoder: Any, decoder: Any, message: str
) -> None:
    register_type(Fraction, encode=encoder, decode=decoder)
    with pytest.raises(NotStorable, match=message):
        codec_of(Fraction).dump(Fraction(1, 3))


@pytest.mark.parametrize(("cls", "encoder"), [(datetime, str), (list[int], str), (Fraction, None)])
def test_registration_that_cannot_work_is_refused(cls: Any, encoder: Any) -> None:
    with pytest.raises(InvalidValue):
        register_type(cls, encode=encoder, decode=str)
