"""The codec for values without a declared type, which must be plain JSON so that they come back equal."""

from __future__ import annotations

from math import isfinite
from types import NoneType
from typing import Any, Final

from dura.stored_json.natives import native, natives
from dura.values.advice import for_undeclared
from dura.values.codecs import Codec, WrongTypeError

AS_IS: Final[frozenset[type]] = frozenset({str, int, bool, NoneType})
JSON: Final[frozenset[type]] = AS_IS | {float, list, dict}
TEXT: Final[frozenset[type]] = frozenset({str})

_WANTED: Final = "a JSON value (dict with str keys, list, str, finite number, bool, None)"


def plain_codec(advice: str | None, *, shows_type: bool = False) -> Codec:
    """Return the codec for values of any JSON type.

    `advice` says how to declare another type, and is None if that is not possible. With `shows_type`, the
    error for a refused value also shows the annotation that would fit the value.
    """

    def convert(value: Any) -> Any:
        try:
            _check(value)
        except WrongTypeError as problem:
            if type(native(problem.value)) in JSON - {type(problem.value)}:
                return convert(natives(value))
            if advice is not None:
                problem.advice = for_undeclared(problem.value, advice)
                problem.lacks_type = shows_type
            raise
        return value

    return Codec("Any", JSON, convert, unchanged, as_is=AS_IS, keeps=True)


def unchanged(stored: Any) -> Any:
    """Return the value unchanged. Container codecs recognise this function, and then skip their loop over items."""
    return stored


def _check(value: Any) -> None:
    """Check that a value comes back equal from JSON: a tuple would be a list, and the key 1 would be "1"."""
    kind = type(value)
    if kind is dict:
        for key, item in value.items():
            if type(key) is not str:
                raise WrongTypeError(key, "a str", part=" (a key)")
            if type(item) not in AS_IS:
                try:
                    _check(item)
                except WrongTypeError as problem:
                    problem.path.append(f'["{key}"]')
                    raise
    elif kind is list:
        for index, item in enumerate(value):
            if type(item) not in AS_IS:
                try:
                    _check(item)
                except WrongTypeError as problem:
                    problem.path.append(f"[{index}]")
                    raise
    elif kind not in AS_IS and not (kind is float and isfinite(value)):
        raise WrongTypeError(value, _WANTED)
