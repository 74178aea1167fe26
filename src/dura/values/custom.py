"""Codecs for the types that an application registers, and for the scalars of numpy and pandas."""

from __future__ import annotations

import json
from types import NoneType
from typing import Any, Final

from dura.base.clock import unfrozen
from dura.errors import shown
from dura.stored_json.bounds import check_bounds
from dura.stored_json.natives import native, native_type
from dura.values.codecs import Codec, WrongTypeError
from dura.values.plain import JSON, plain_codec
from dura.values.registry import Conversion
from dura.values.scalars import SCALARS

_ENCODED: Final = plain_codec(None)


def registered_codec(cls: type, conversion: Conversion) -> Codec:
    """Return the codec for a type that was passed to `register_type`.

    The codec decodes each value once before storing it, so that no unreadable value is stored.
    """
    name = cls.__name__

    def convert(value: Any) -> Any:
        if not isinstance(value, cls):
            raise WrongTypeError(value, name)
        try:
            encoded = conversion.encode(value)
        except RecursionError:
            raise
        except Exception as error:
            raise WrongTypeError(
                value, f"{name} that its registered encoder accepts (the encoder raised {shown(error)})"
            ) from error
        check_bounds(encoded)
        if encoded is None:  # It would be mistaken for the None of `Money | None`.
            raise WrongTypeError(value, f"{name} whose encoder does not return None")
        try:
            stored = _ENCODED.convert(encoded)
        except WrongTypeError as problem:
            problem.path.append(f" (as the encoder of {name} returns it)")
            raise
        if type(restore(json.loads(json.dumps(stored)))) is not type(value):
            raise WrongTypeError(value, f"{name} that its decoder returns as the same type")
        return stored

    def restore(stored: Any) -> Any:
        try:
            return conversion.decode(stored)
        except RecursionError:
            raise
        except Exception as error:
            raise WrongTypeError(
                stored, f"{name} that its registered decoder accepts (the decoder raised {shown(error)})"
            ) from error

    return Codec(name, JSON - {NoneType}, convert, restore, class_name=name)


def scalar_codec(cls: type) -> Codec:
    """Return the codec for a scalar type of numpy or pandas that an annotation names."""
    name, own = cls.__name__, SCALARS[unfrozen(native_type(cls))]

    def convert(value: Any) -> Any:
        stored = own.convert(value)
        if native(restore(stored)) != native(value):
            raise WrongTypeError(value, name)
        return stored

    def restore(stored: Any) -> Any:
        value = own.restore(stored)
        try:
            return cls(value)
        except (ArithmeticError, TypeError, ValueError):
            raise WrongTypeError(stored, name) from None

    return Codec(name, own.kinds, convert, restore, own.schema)
