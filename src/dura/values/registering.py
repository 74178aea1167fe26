"""Lets an application say how a type of its own is stored."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from dura.errors import InvalidValue, shown
from dura.values.builder import forget_annotations, is_built_in
from dura.values.functions import forget_functions
from dura.values.registry import Conversion, registered

T = TypeVar("T")


def register_type(cls: type[T], *, encode: Callable[[T], Any], decode: Callable[[Any], T]) -> None:
    """Store the values of a class wherever an annotation names it: `register_type(Fraction, encode=str, decode=Fraction)`.

    Call it while the module of the tasks is imported, so that every process knows the class. A later call replaces an earlier one.

    Args:
        cls: The class.
        encode: Returns the JSON value for a value: the same one each time, and not None.
        decode: Returns the value for what `encode` has returned, in this version of the code or an earlier one.

    Raises:
        InvalidValue: It is not a class, or one of Python's that dura stores itself, such as `str` or `datetime`.
    """
    if not isinstance(cls, type):
        raise InvalidValue(f"register_type takes a class, not {shown(cls)}")
    if is_built_in(cls):
        raise InvalidValue(
            f"{cls.__name__} cannot be registered, since dura stores it itself. Register a subclass."
        )
    for name, function in (("encode", encode), ("decode", decode)):
        if not callable(function):
            raise InvalidValue(f"{name} must be a function, not {shown(function)}")
    registered[cls] = Conversion(encode, decode)
    forget_annotations()
    forget_functions()
