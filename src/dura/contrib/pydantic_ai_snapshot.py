"""The data in an agent's `deps` at one moment, and new values as JSON that refers to it.

Data is what consists of dicts, lists, sets, tuples, dataclasses and pydantic models. Any other object, such as a client, counts by its
identity, and nothing looks inside it. The form of the JSON is in the stores of running tasks: do not change it.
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
"""From `deps` to one of its parts: attributes, keys, indexes and members of sets."""

MISSING: Final = object()

LAST: Final = object()

SEQUENCES: Final = (list, tuple, deque)

_CONTAINERS: Final[Any] = (*SEQUENCES, set, frozenset, dict, OrderedDict, Counter, defaultdict)

_SCALARS: Final = (
    *(NoneType, int, float, str, bytes, Enum),
    *(date, time, timedelta, Decimal, Fraction, UUID, PurePath, AnyUrl),
)

_FACTORIES: Final = (list, dict, set, int, float, str)
"""What a new `defaultdict` may have."""


def _per_class(function: Callable[[type], R]) -> Callable[[type], R]:
    """Cache a function's results. A snapshot asks the same about each object."""
    return lru_cache(maxsize=1000)(function)


class NotDataError(ValueError):
    """Something cannot be stored, or was not."""


class Snapshot:
    """The objects that `deps` leads to, and what each of them held."""

    def __init__(self, deps: object) -> None:
        self.deps = deps
        self.paths: dict[int, Path] = {id(deps): ()}
        """A shortest one for each object that is not a scalar, by its id."""
        self.parts: dict[int, dict[Any, Any]] = {}
        """Of each object in `holders`, by its id."""
        self.holders: list[Any] = []
        """The objects that were looked into."""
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
        """What an object holds at present; None if it is not data."""
        kind = type(value)
        if value is not self.deps:
            return _parts(value) if _is_data(kind) and not is_client(value) else None
        if _is_data(kind):
            return _parts(value)
        if is_scalar(kind) or callable(value) or (is_client(value) and not _is_record(kind)):
            return None
        # Another class as `deps` itself holds the run's values in its public attributes.
        return {name: part for name, part in _parts(value).items() if not name.startswith("_")}

    def at(self, path: Path) -> Any:
        """What a path led to, or `MISSING`."""
        return reduce(lambda value, key: self.parts.get(id(value), {}).get(key, MISSING), path, self.deps)

    def checksum(self, path: Path) -> str:
        """Of the data that a path led to. It is the same in each process."""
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
    """Turns the new values of one step into JSON. An object that was there before is given by its path, so it stays the same object."""

    def __init__(self, before: Snapshot) -> None:
        self._before = before
        self.numbers: dict[int, int] = {}
        """Of the new objects, by their ids."""

    def path(self, path: Path) -> list[Any]:
        """A path as JSON."""
        return [Dumper(self._before).value(key) for key in path]

    def value(self, value: Any, replaces: Path | None = None) -> Any:
        """A value as JSON. Texts that it shares with the value that it replaces are not stored, since they may be secrets.

        Raises:
            NotDataError: It cannot be stored.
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
        # A value follows its name, by which the monitor recognises secrets.
        return stored | {"parts": [[*self.path((key,)), {str(key): part}] for key, part in parts.items()]}


class Loader:
    """Reads what one `Dumper` has returned, before any of the step's changes is made."""

    def __init__(self, deps: object) -> None:
        self._deps = deps
        self._new: dict[int, Any] = {}

    def find(self, path: Path) -> Any:
        """What a path leads to."""
        value: Any = self._deps
        for key in path:
            value = value[key] if isinstance(value, _CONTAINERS) else getattr(value, key)
        return value

    def value(self, stored: Any) -> Any:
        """The value for its JSON. No constructor or validator of a dataclass or a model runs again."""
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
    """Change one part of an object, also of a frozen one. `MISSING` removes it, and `LAST` moves a key of a dict to the end."""
    if isinstance(holder, set):
        (holder.discard if value is MISSING else holder.add)(key)
    elif value is LAST:
        if key in holder:
            holder[key] = holder.pop(key)
    elif value is MISSING:
        with suppress(LookupError, AttributeError):  # Code between steps has done it, beside the step.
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
    """Whether a part is unchanged."""
    return old is new or (type(old) is type(new) and is_scalar(type(new)) and repr(old) == repr(new))


@_per_class
def is_scalar(kind: type) -> bool:
    """Whether the values of a class have no parts, and can be stored."""
    return issubclass(kind, _SCALARS)


def is_client(value: Any) -> bool:
    """Whether an object looks as if it held a connection, or is a dataclass or a model with methods around such an object."""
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
        return False  # A session of SQLAlchemy loads and expires the attributes of its objects.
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
        with suppress(AttributeError):  # It has no value.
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
