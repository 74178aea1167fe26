"""Reads a stored dataclass whose `__post_init__` now raises, for example because a file is gone.

`__post_init__` is always tried first, because programs rely on it for checks and for derived attributes. If
it raises for a value that it has accepted before, the instance is made from its stored fields alone, as
`pickle` does.

If the error is an `OSError`, and the class's slots allow no attributes other than its fields, that instance is
complete, and the task continues with it. In any other case, the task replays its finished steps and spawns,
but starts no new ones until a deploy accepts the stored value. An error from a pydantic validator, or from a
`decode` function of `register_type`, is never ignored.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from contextvars import ContextVar, copy_context
from types import MemberDescriptorType
from typing import Any, Final, NamedTuple, TypeVar

from dura.errors import Unfit

R = TypeVar("R")


class Skipped(NamedTuple):
    """Describes an instance that was made without running its `__init__` or `__post_init__`."""

    cls: type
    method: str
    problem: Exception
    """The error that describes the failure. Its `__cause__` is the exception that the method raised."""
    has_all_fields: bool

    def is_complete(self) -> bool:
        """Whether the instance has all its attributes, and its code failed only with an `OSError`."""
        return (
            isinstance(self.problem.__cause__, OSError)
            and self.has_all_fields
            and _holds_only_fields(self.cls)
        )


skipped: Final[ContextVar[list[Skipped] | None]] = ContextVar("dura_skipped", default=None)
"""Collects the instances that were made without running their code. While it is None, such values are
refused."""

reread_classes: Final[set[type]] = set()
"""The classes of which a replay has received instances that may lack attributes, as `__post_init__` failed.

The replay must still be able to pass these instances to the spawns that it repeats.
"""


def reread(
    load: Callable[..., R],
    /,
    *args: Any,
    refusal: Unfit | None = None,
    accept: Callable[[Unfit], None] | None = None,
) -> R:
    """Load a stored value, skipping any `__init__` or `__post_init__` that accepted it earlier but now raises.

    Args:
        load: The function that loads the value.
        args: The arguments of `load`.
        refusal: The error that `load` raised, if the caller has tried it already.
        accept: If given, instances that may lack attributes are allowed, and this function is called with the
            error if there are any.

    Raises:
        Unfit: The value does not fit its type, or it may lack attributes and `accept` is None.
    """
    try:
        if refusal is not None:
            raise refusal
        return load(*args)
    except Unfit as error:
        found: list[Skipped] = []
        value = skipping(found, load, *args)
        if lacking := [each for each in found if not each.is_complete()]:
            error.args = (
                f"{error} {lacking[0].cls.__name__}.{lacking[0].method} runs whenever the value is read "
                "from the store. Move checks that depend on files, the time or other systems to the code "
                "that creates the value.",
            )
            if accept is None:
                raise
            reread_classes.update(each.cls for each in lacking)
            accept(error)
        return value


def skipping(found: list[Skipped] | None, load: Callable[..., R], /, *args: Any) -> R:
    """Call `load`, and append to `found` each instance that it creates without its failing constructor.

    If `found` is None, a failing constructor makes `load` fail.
    """
    context = copy_context()
    context.run(skipped.set, found)
    return context.run(load, *args)


def _holds_only_fields(cls: type) -> bool:
    """Whether the instances of a dataclass have no place for other attributes than its fields."""
    places = {
        name
        for base in cls.__mro__
        for name, attribute in vars(base).items()
        if name == "__dict__" or isinstance(attribute, MemberDescriptorType)
    }
    return places <= {field.name for field in dataclasses.fields(cls)}
