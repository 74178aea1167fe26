"""Gives an object a container that is only created if the object uses it.

A pool holds a hundred runs at once, and the garbage collector visits every container of each. Most runs never
use most of theirs.
"""

from collections.abc import Callable
from typing import Any, cast


def on_first_use[T](factory: Callable[[], T]) -> T:
    """Declare, in the body of a class, an attribute that each instance gets from `factory` when it is first read.

    If threads race, all get the same value, which `functools.cached_property` does not guarantee.
    """
    return cast("T", _Attribute(factory))


def set_once[T](owner: object, name: str, value: T) -> T:
    """Set an attribute whose default is in the class, and return its value. If threads race, the first one wins."""
    return cast("T", vars(owner).setdefault(name, value))


class _Attribute:
    def __init__(self, factory: Callable[[], object]) -> None:
        self._factory = factory

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else vars(instance).setdefault(self._name, self._factory())
