"""Collects an iterator in a list, without running out of memory if the iterator never ends."""

from collections.abc import Iterable, Sized
from sys import getsizeof
from typing import Any, Final

from dura.base.system.processes.memory import usable_memory
from dura.errors import InvalidValue

MAX_ITEMS: Final = 5_000_000
"""Maximum number of items that `as_list` takes from an iterator."""

_ITEMS_SHARE: Final = 3
"""`as_list` may use the process's memory divided by this number. The tasks made from the items need even more."""

_SPARE: Final = 10_000_000
"""The bytes that `as_list` may use before it checks how much memory the process has."""

_SCALARS: Final = frozenset({str, int, float, bool, bytes, type(None)})


def as_list[T](items: Iterable[T], what: str) -> list[T]:
    """Collect the items in a list, and guard against an iterator that never ends.

    Raises:
        InvalidValue: `items` is an iterator or a range that has more than `MAX_ITEMS` items, or whose items
            take more than a third of the memory that the process may use.
    """
    if isinstance(items, Sized) and not isinstance(items, range):
        return list(items)
    found: list[T] = []
    size, room = 0, _SPARE
    for item in items:
        found.append(item)
        if len(found) > MAX_ITEMS:
            found.clear()  # Free the items, since the traceback keeps this frame alive.
            raise InvalidValue(
                f"{what} has more than {MAX_ITEMS:,} items, and may be infinite. Split the items into "
                "batches, or convert them with list(...) first, since this limit does not apply to a list."
            )
        size += _bytes_of(item)
        if size > room and size > (room := usable_memory() // _ITEMS_SHARE):
            count = len(found)
            found.clear()
            raise InvalidValue(
                f"{what} is too large, and may be infinite: the first {count:,} items take more than "
                f"{room // 2**20:,} MiB, a third of the memory that this process may use. Split the items "
                "into batches, or pass their ids instead of their data."
            )
    return found


def _bytes_of(item: Any) -> int:
    """Estimate the bytes of an item and its parts. The keys of a dict are left out, since items usually share them."""
    if type(item) in _SCALARS:
        return getsizeof(item)
    if type(item) is dict and _SCALARS.issuperset(map(type, item.values())):  # Most rows are flat.
        return sum(map(getsizeof, item.values()), getsizeof(item))
    size, seen, waiting = 0, {id(item)}, [item]
    while waiting:
        value = waiting.pop()
        size += getsizeof(value)
        for part in _parts_of(value):
            if type(part) in _SCALARS:
                size += getsizeof(part)
            elif id(part) not in seen:
                seen.add(id(part))
                waiting.append(part)
    return size


def _parts_of(value: Any) -> Iterable[Any]:
    if isinstance(value, dict | frozendict):
        return value.values()
    if isinstance(value, list | tuple | set | frozenset):
        return value
    kind = type(value)
    if hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__pydantic_fields__"):
        if hasattr(value, "__dict__"):
            return (vars(value),)
        return [getattr(value, name, None) for name in getattr(kind, "__dataclass_fields__", ())]
    return ()
