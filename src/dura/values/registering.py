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
    """Tell dura how to store the values of a class: `register_type(Fraction, encode=str, decode=Fraction)`.

    The registration applies wherever an annotation names the class. For a field of a pydantic model, use
    pydantic's serializers instead. Before dura stores a value, it decodes the value once as a test, and
    refuses the value if that fails.

    Call this function while the module of your tasks is imported, so that every process knows the class. A
    later call for the same class replaces the earlier one.

    If you change the encoding, a replay treats an earlier spawn or question that contains such a value as
    changed.

    Args:
        cls: The class.
        encode: A function that takes a value and returns plain JSON. It must not return None, and it must
            always return the same JSON for the same value.
        decode: A function that takes that JSON and returns the value. It must also be able to read what
            earlier versions of your code have stored.

    Raises:
        InvalidValue: `cls` is not a class, or is one of Python's classes that dura stores itself, such as
            `str` or `datetime`.
    """
    if not isinstance(cls, type):
        raise InvalidValue(f"register_type takes a class, not {shown(cls)}")
    if is_built_in(cls):
        raise InvalidValue(
            f"{cls.__name__} cannot be registered, because dura has built-in support for it. Register a "
            "subclass instead."
        )
    for name, function in (("encode", encode), ("decode", decode)):
        if not callable(function):
            raise InvalidValue(f"{name} must be a function, not {shown(function)}")
    registered[cls] = Conversion(encode, decode)
    forget_annotations()
    forget_functions()
