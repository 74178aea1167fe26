"""Estimates how much memory a value takes, and finds how much memory this process may use."""

from __future__ import annotations

from collections.abc import Iterable
from sys import getsizeof
from typing import Any, Final

from dura.base.system.memory import memory_limits
from dura.errors import raised_by_dura

_CONTAINER_LIMITS: Final = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")

_SCALARS: Final = frozenset({str, int, float, bool, bytes, type(None)})


def bytes_of(item: Any) -> int:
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


def usable_memory() -> int:
    """Return the machine's memory in bytes, or the limit of the container or process if that is lower."""
    limits = [*memory_limits(), *map(_limit_in, _CONTAINER_LIMITS)]
    return min(limit for limit in limits if limit > 0)


def _parts_of(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    if isinstance(value, list | tuple | set | frozenset):
        return value
    kind = type(value)
    if hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__pydantic_fields__"):
        if hasattr(value, "__dict__"):
            return (vars(value),)
        return [getattr(value, name, None) for name in getattr(kind, "__dataclass_fields__", ())]
    return ()


def _limit_in(path: str) -> int:
    """Return the memory limit in a cgroup file in bytes, or 0 if the file is missing or says "max"."""
    try:
        with open(path, "rb") as file:
            return int(file.read())
    except raised_by_dura(OSError, ValueError):
        return 0
