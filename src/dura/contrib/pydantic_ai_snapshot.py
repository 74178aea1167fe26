"""Takes snapshots of an agent's `deps`, and converts the values that steps put there to and from JSON.

"Data" means dicts, lists, sets, tuples, dataclasses and pydantic models. Their items and attributes are
called "parts". Any other object that is not a scalar, such as an HTTP client, is opaque: it is compared by
identity, and never inspected.

Running tasks have stored JSON in this format, so do not alter the format.
"""

from __future__ import annotations

import math
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import lru_cache, reduce
from hashlib import sha256
from inspect import isfunction
from pathlib import PurePath
from types import MemberDescriptorType, NoneType, SimpleNamespace
from typing import Any, Final, TypeAlias, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import AnyUrl, BaseModel
from pydantic_ai.durable_exec import JSON_CODEC

from dura.contrib.pydantic_ai_classes import class_named, name_of

R = TypeVar("R")

Path: TypeAlias = tuple[Any, ...]
"""The attribute names, keys, indexes and set members that lead from `deps` to a value inside it."""

MISSING: Final = object()

LAST: Final = object()

SEQUENCES: Final = (list, tuple, deque)

_CONTAINERS: Final[Any] = (*SEQUENCES, set, frozenset, dict, OrderedDict, Counter, defaultdict)

_SCALARS: Final = (
    *(NoneType, int, float, str, bytes, Enum),
    *(date, time, timedelta, Decimal, Fraction, UUID, PurePath, AnyUrl),
)

_FACTORIES: Final = (list, dict, set, int, float, str)
"""The default factories with which a `defaultdict` can be stored."""


def _per_class(function: Callable[[type], R]) -> Callable[[type], R]:
    """Cache a function's result per class, because a snapshot calls the function for every object."""
    return lru_cache(maxsize=1000)(function)


class NotDataError(ValueError):
    """A value in `deps` cannot be stored, or a replay cannot restore it."""


class Snapshot:
    """A record of the objects that are reachable from `deps`, and of their contents at one moment."""

    def __init__(self, deps: object) -> None:
        self.deps = deps
        self.paths: dict[int, Path] = {id(deps): ()}
        """The shortest path from `deps` to each object that is not a scalar, keyed by the object's `id()`."""
        self.parts: dict[int, dict[Any, Any]] = {}
        """The items or attributes of each object in `holders`, keyed by the object's `id()`."""
        self.holders: list[Any] = []
        """The objects whose items or attributes the snapshot has recorded."""
        found = [deps]
        for each in found:
            if (parts := self.parts_now(each)) is not None:
                self.holders.append(each)
                self.parts[id(each)] = parts
                for key, part in parts.items():
                    if not is_scalar(type(part)) and id(part) not in self.paths:
                        self.paths[id(part)] = (*self.paths[id(each)], key)
                        found.append(part)

    def parts_now(self, value: Any) -> dict[Any, Any] | None:
        """Return an object's current items or attributes, or None if snapshots do not inspect the object."""
        kind = type(value)
        if value is not self.deps:
            return _parts(value) if _is_data(kind) and not is_client(value) else None
        if _is_data(kind):
            return _parts(value)
        if is_scalar(kind) or callable(value) or (is_client(value) and not _is_record(kind)):
            return None
        # `deps` itself may have an ordinary class. Its public attributes then count as its data.
        return {name: part for name, part in _parts(value).items() if not name.startswith("_")}

    def at(self, path: Path) -> Any:
        """Return the value that was at `path` when the snapshot was taken, or `MISSING`."""
        return reduce(lambda value, key: self.parts.get(id(value), {}).get(key, MISSING), path, self.deps)

    def checksum(self, path: Path) -> str:
        """Return a checksum of the snapshot's data at `path`. Equal data gives the same checksum in every process."""
        texts, found, seen = [], [self.at(path)], set()
        for each in found:
            if id(each) in self.parts and id(each) not in seen:
                seen.add(id(each))
                parts = sorted(self.parts[id(each)].items(), key=lambda pair: _text(pair[0]))
                texts.append([_text(key) for key, _ in parts])
                found += [part for _, part in parts]
            else:
                texts.append([] if each is MISSING else [_text(each)])
        return sha256(ascii(texts).encode()).hexdigest()[:6]


class Dumper:
    """Converts the values that one step put into `deps` to JSON.

    An object that was in `deps` before the step is stored as its path, so that a replay preserves its
    identity.
    """

    def __init__(self, before: Snapshot) -> None:
        self._before = before
        self.numbers: dict[int, int] = {}
        """The serial number of each new object, keyed by its `id()`. Repeated references store this number."""

    def path(self, path: Path) -> list[Any]:
        """Return the keys of a path as a JSON list."""
        return [Dumper(self._before).value(key) for key in path]

    def value(self, value: Any, replaces: Path | None = None) -> Any:
        """Return a value as JSON.

        `replaces` is the path of the old value that this value replaces. Strings and bytes that are unchanged
        from the old value are stored as paths, since they may be secrets.

        Raises:
            NotDataError: The value cannot be stored.
        """
        if (
            replaces is not None
            and isinstance(value, str | bytes)
            and is_same(self._before.at(replaces), value)
        ):
            return {"old": self.path(replaces)}
        if is_scalar(type(value)):
            return _dump_scalar(value)
        if not _is_data(type(value)) and id(value) not in self._before.paths:
            raise NotDataError(f"an object of the class {type(value).__name__} cannot be stored")
        if id(value) in self._before.paths:
            return {"old": self.path(self._before.paths[id(value)])}
        if id(value) in self.numbers:
            return {"new": self.numbers[id(value)]}
        number = self.numbers[id(value)] = len(self.numbers)
        stored: dict[str, Any] = {"class": name_of(type(value)), "number": number}
        if isinstance(value, deque):
            stored["maxlen"] = value.maxlen
        if isinstance(value, defaultdict):
            if value.default_factory not in _FACTORIES:
                raise NotDataError("the function of a defaultdict cannot be stored")
            stored["factory"] = name_of(value.default_factory)
        if isinstance(value, set | frozenset):
            return stored | {"items": self.path(tuple(value))}
        parts = {key: self.value(part, replaces and (*replaces, key)) for key, part in _parts(value).items()}
        if isinstance(value, SEQUENCES):
            return stored | {"items": list(parts.values())}
        # Store each value under its name, because the monitor recognises secrets by their keys.
        return stored | {"parts": [[*self.path((key,)), {str(key): part}] for key, part in parts.items()]}


class Loader:
    """Rebuilds the values that one `Dumper` converted to JSON.

    Load all values of a step before applying any of its changes, because stored paths refer to `deps` as it
    was before the step.
    """

    def __init__(self, deps: object) -> None:
        self._deps = deps
        self._new: dict[int, Any] = {}

    def find(self, path: Path) -> Any:
        """Return the value that is now at `path` in `deps`."""
        value: Any = self._deps
        for key in path:
            value = value[key] if isinstance(value, _CONTAINERS) else getattr(value, key)
        return value

    def value(self, stored: Any) -> Any:
        """Rebuild a value from its JSON, without running constructors or validators of dataclasses and models."""
        if not isinstance(stored, dict):
            return stored
        if "old" in stored:
            return self.find(tuple(map(self.value, stored["old"])))
        if "new" in stored:
            return self._new[stored["new"]]
        kind = class_named(stored["class"])
        if kind is None or not (is_scalar(kind) if "value" in stored else _is_data(kind)):
            raise NotDataError(f"{stored['class']} is not imported, or is not a class that holds only data")
        if "value" in stored:
            return _load_scalar(kind, stored)
        if "items" in stored:
            items = map(self.value, stored["items"])
            value = deque(items, stored["maxlen"]) if kind is deque else getattr(kind, "_make", kind)(items)
        else:
            value = defaultdict(class_named(stored["factory"])) if kind is defaultdict else kind.__new__(kind)
        self._new[stored["number"]] = value
        for key, named in stored.get("parts", ()):
            set_part(value, self.value(key), self.value(*named.values()))
        return value


def set_part(holder: Any, key: Any, value: Any) -> None:
    """Set one item or attribute of `holder`, even if `holder` is frozen.

    The value `MISSING` removes the item or attribute, and `LAST` moves a dict's key to the end.
    """
    if isinstance(holder, set):
        (holder.discard if value is MISSING else holder.add)(key)
    elif value is LAST:
        if key in holder:
            holder[key] = holder.pop(key)
    elif value is MISSING:
        with suppress(LookupError, AttributeError):  # Code outside the step may have deleted it already.
            (type(holder).__delitem__ if isinstance(holder, _CONTAINERS) else object.__delattr__)(holder, key)
    elif isinstance(holder, list | deque) and key >= len(holder):
        holder.append(value)
    elif isinstance(holder, _CONTAINERS):
        holder[key] = value
    elif isinstance(getattr(type(holder), key, None), MemberDescriptorType):
        object.__setattr__(holder, key, value)
    else:
        vars(holder)[key] = value


def is_same(old: object, new: object) -> bool:
    """Whether two values are the same object, or scalars with the same type and `repr`."""
    return old is new or (type(old) is type(new) and is_scalar(type(new)) and repr(old) == repr(new))


@_per_class
def is_scalar(kind: type) -> bool:
    """Whether instances of this class are stored as single values, like numbers, strings, dates and enums."""
    return issubclass(kind, _SCALARS)


def is_client(value: Any) -> bool:
    """Whether an object appears to hold a connection.

    That is true of a context manager or an object with `close` or `aclose`, unless the object is plain data.
    It is also true of a dataclass or model that has public methods and holds such an object.
    """
    kind = type(value)
    if not _is_data(kind):
        return _can_be_closed(kind)
    return _has_methods(kind) and any(map(_can_be_closed, map(type, _parts(value).values())))


@_per_class
def _can_be_closed(kind: type) -> bool:
    signs = ("__enter__", "__aenter__", "close", "aclose")
    return not _is_data(kind) and any(hasattr(kind, name) for name in signs)


@_per_class
def _has_methods(kind: type) -> bool:
    members = [member for each in kind.__mro__ if each is not BaseModel for member in vars(each).items()]
    return _is_record(kind) and any(isfunction(each) and not name.startswith("_") for name, each in members)


@_per_class
def _is_data(kind: type) -> bool:
    if kind in _CONTAINERS or (issubclass(kind, tuple) and hasattr(kind, "_make")):
        return True
    return _is_record(kind) and not hasattr(kind, "__enter__") and not hasattr(kind, "__aenter__")


def _is_record(kind: type) -> bool:
    if hasattr(kind, "__mapper__") or issubclass(kind, _CONTAINERS):
        return False  # SQLAlchemy's session loads and expires the attributes of mapped objects.
    return is_dataclass(kind) or issubclass(kind, BaseModel | SimpleNamespace)


def _parts(value: Any) -> dict[Any, Any]:
    # A tool on another thread may change the object, so it is copied in one call.
    if isinstance(value, dict):
        return dict(list(value.items()))
    if isinstance(value, set | frozenset):
        return dict.fromkeys(list(value))
    if isinstance(value, SEQUENCES):
        return dict(enumerate(list(value)))
    found = dict(getattr(value, "__dict__", {}))
    for name, slot in _slots(type(value)):
        with suppress(AttributeError):  # The slot may be unset.
            found[name] = slot.__get__(value)
    return found


@_per_class
def _slots(kind: type) -> list[tuple[str, MemberDescriptorType]]:
    members = [member for each in kind.__mro__ if "__slots__" in vars(each) for member in vars(each).items()]
    return [(name, slot) for name, slot in members if isinstance(slot, MemberDescriptorType)]


def _text(value: object) -> str:
    return str(value) if is_scalar(type(value)) else ""


def _dump_scalar(value: Any) -> Any:
    kind = type(value)
    if kind in (NoneType, bool, int, str) or (kind is float and math.isfinite(value)):
        return value
    if kind is float or isinstance(value, PurePath):
        return {"class": name_of(kind), "value": str(value)}
    if kind is bytes:
        return {"class": name_of(kind), "value": value.hex()}
    with suppress(TypeError, ValueError, RuntimeError):  # Pydantic does not know every subclass.
        stored = {"class": name_of(kind), "value": JSON_CODEC.dump(kind, value)}
        if isinstance(value, datetime) and isinstance(value.tzinfo, ZoneInfo):
            stored["zone"] = value.tzinfo.key
        if _load_scalar(kind, stored) == value:
            return stored
    raise NotDataError(f"a value of the class {kind.__name__} cannot be stored")


def _load_scalar(kind: Any, stored: dict[str, Any]) -> Any:
    if kind is float or issubclass(kind, PurePath):
        return kind(stored["value"])
    if kind is bytes:
        return bytes.fromhex(stored["value"])
    value = JSON_CODEC.load(kind, stored["value"])
    return value.astimezone(ZoneInfo(stored["zone"])) if "zone" in stored else value
