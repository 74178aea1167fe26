"""Records the changes that steps make to an agent's `deps` as JSON, so that a replay can repeat them.

A replay skips finished tool calls, so their changes to `deps` would be lost. Tools get the application's own
object, as they do outside of a task. When a step ends, the object is compared with a snapshot, and only the
differences are stored. Nothing is ever rolled back, since other tasks may share the object.

Each change includes a checksum of the value that the changed part had when the execution first saw `deps`. If
a replay finds a different value there, that part was not created afresh: it outlived the earlier execution,
or was read from a database. The part then already has the change, so the replay skips it.

"Data" means dicts, lists, sets, tuples, dataclasses and pydantic models. Their items and attributes are
called "parts". Any other object that is not a scalar, such as an HTTP client, is opaque: it is compared by
identity, and never inspected.

Running tasks have stored changes in this format, so do not alter the format.
"""

import math
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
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
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import AnyUrl, BaseModel
from pydantic_ai.durable_exec import JSON_CODEC

from dura import InvalidValue
from dura.base.runtime.lazy_imports import load_if_lazy

type Change = dict[str, Any]
"""One stored change to `deps`.

`at` is the path of the changed part, `was` is the checksum of its initial value, and `name` is the path in
readable form. One more key holds the action: `set`, `delete`, `order` (of a dict's keys), or `lost` (why the
change could not be stored).
"""

_MISFITS: Final = (LookupError, AttributeError, TypeError, ValueError)


type Path = tuple[Any, ...]
"""The attribute names, keys, indexes and set members that lead from `deps` to a value inside it."""

MISSING: Final = sentinel("MISSING")

LAST: Final = sentinel("LAST")

SEQUENCES: Final = (list, tuple, deque)

_CONTAINERS: Final[Any] = (*SEQUENCES, set, frozenset, dict, frozendict, OrderedDict, Counter, defaultdict)

_SCALARS: Final = (
    *(NoneType, int, float, str, bytes, Enum),
    *(date, time, timedelta, Decimal, Fraction, UUID, PurePath, AnyUrl),
)

_FACTORIES: Final = (list, dict, set, int, float, str)
"""The default factories with which a `defaultdict` can be stored."""


def _per_class[R](function: Callable[[type], R]) -> Callable[[type], R]:
    """Cache a function's result per class, because a snapshot calls the function for every object."""
    return lru_cache(maxsize=1000)(function)


class Deps:
    """Tracks the changes to one `deps` object during one execution of a task.

    Parallel steps share the tracker. Each step stores what has changed since the previous step ended.
    """

    def __init__(self, deps: object) -> None:
        self._deps = deps
        self._first = self._stored = _Snapshot(deps)
        self._open: set[str] = set()
        self._first_checksums: dict[Path, str] = {}
        self._stored_checksums: dict[Path, str] = {}
        """The checksums that earlier executions stored with their changes, by path.

        A later change to the same path reuses the checksum, so that a replay applies both changes or neither.
        """

    def begin(self, step: str) -> None:
        """Record that a step's function is starting, and take a new snapshot unless another step is running.

        The new snapshot excludes the changes made by code between steps, because a replay repeats that code.
        """
        if not self._open:
            self._stored = _Snapshot(self._deps)
        self._open.add(step)

    def changes(self) -> list[Change]:
        """Return the changes to `deps` since the last snapshot, and take a new snapshot if there are any."""
        before, dumper = self._stored, _Dumper(self._stored)
        found = [change for holder in before.holders for change in self._changes_of(holder, dumper)]
        if found:
            self._stored = _Snapshot(self._deps)
        return found

    def end(self, step: str) -> None:
        """Record that a step is no longer running, whether it succeeded or not."""
        self._open.discard(step)

    def restore(self, step: str, changes: list[Change]) -> None:
        """Apply to `deps` the changes that a step stored in an earlier execution.

        Raises:
            InvalidValue: The step put a value into `deps` that could not be stored, or the changes do not
                match the structure of `deps`.
        """
        loader, change, ready = _Loader(self._deps), {}, []
        try:
            for change in changes:
                path = tuple(map(loader.value, change["at"]))
                place = self._place(path)
                self._stored_checksums[place] = change["was"]
                if self._first_checksum(place) == change["was"]:
                    ready += [(change, part) for part in _parts_to_set(change, path, loader)]
                else:
                    # Skip the change, but load its objects: later changes may refer to them.
                    with suppress(*_MISFITS):
                        _parts_to_set(change, path, loader)
            for change, part in ready:  # noqa: B007 - the message names it
                _set_part(*part)
        except _MISFITS as error:
            reason = error if isinstance(error, _NotDataError) else "the structure of deps has changed"
            raise InvalidValue(
                f"step {step!r} changed {change['name']}, and a replay cannot restore that change: "
                f"{reason}. Tools should put only data into deps, such as dicts, lists, dataclasses and "
                "pydantic models. Create other objects and secrets before agent.run."
            ) from error

    def _changes_of(self, holder: object, dumper: _Dumper) -> Iterator[Change]:
        if (new := self._stored.parts_now(holder)) is None:
            return  # The object now holds a connection, so it counts as a client and is not compared.
        old, path = self._stored.parts[id(holder)], self._stored.paths[id(holder)]
        for key in reversed(old):
            if key not in new:
                yield self._change((*path, key), {"delete": True})
        for key, value in new.items():
            if _is_same(old.get(key, MISSING), value):
                continue
            # A lazily created client is not stored. After a replay, the next tool that needs the client
            # creates it again.
            if isinstance(key, str) and id(value) not in self._stored.paths and _is_client(value):
                continue
            known = len(dumper.numbers)
            try:
                # Store the value under its name, because the monitor recognises secrets by their keys.
                action: dict[str, Any] = {"set": {_name((*path, key)): dumper.value(value, (*path, key))}}
            except (_NotDataError, RecursionError) as error:
                action, dumper.numbers = {"lost": str(error)}, dict(list(dumper.numbers.items())[:known])
            yield self._change((*path, key), action)
        if isinstance(holder, dict) and list(new) != [key for key in old | new if key in new]:
            with suppress(_NotDataError):
                yield self._change(path, {"order": dumper.path(tuple(new))})

    def _change(self, path: Path, action: dict[str, Any]) -> Change:
        try:
            at = _Dumper(self._stored).path(path)
        except _NotDataError as error:
            return self._change(path[:-1], {"lost": str(error)})
        place = self._place(path)
        was = self._stored_checksums.get(place) or self._first_checksum(place)
        return {"at": at, "was": was, "name": _name(path)} | action

    def _place(self, path: Path) -> Path:
        """Return the prefix of `path` whose checksum decides whether a replay applies a change at `path`.

        The prefix ends at the first value that was missing, opaque or a sequence in the initial snapshot. A
        sequence is checksummed as a whole, since its indexes shift.
        """
        for length in range(len(path)):
            value = self._first.at(path[:length])
            if id(value) not in self._first.parts or isinstance(value, SEQUENCES):
                return path[:length]
        return path

    def _first_checksum(self, place: Path) -> str:
        if place not in self._first_checksums:
            self._first_checksums[place] = self._first.checksum(place)
        return self._first_checksums[place]


def as_lost(changes: list[Change], reason: str) -> list[Change]:
    """Return up to five `lost` markers to store in place of changes that are too large.

    A replay that needs one of the lost changes raises `InvalidValue` with `reason`.
    """
    by_place = {change["was"]: change for change in changes}
    return [
        {key: change[key] for key in ("at", "was", "name")} | {"lost": reason} for change in by_place.values()
    ][:5]


def name_of(kind: Any) -> str:
    """Return the name `module:qualname`, by which `class_named` finds the class."""
    return f"{kind.__module__}:{kind.__qualname__}"


def class_named(name: str) -> Any:
    """Return the class with this name, or None unless the program imports its module.

    A class that is defined inside a function can exist several times under one name. The latest one is
    returned.
    """
    module, _, path = name.partition(":")
    load_if_lazy(module, path)
    found: Any = reduce(_member, path.split("."), sys.modules.get(module))
    if isinstance(found, type):
        return found
    found, kinds, seen = None, [object], set[int]()
    for kind in kinds:
        if kind.__qualname__ == path and kind.__module__ == module:
            found = kind
        kinds += (each for each in type.__subclasses__(kind) if id(each) not in seen)
        seen.update(map(id, type.__subclasses__(kind)))
    return found


def _parts_to_set(change: Change, path: Path, loader: _Loader) -> list[tuple[Any, Any, Any]]:
    """Return the arguments of the `set_part` calls that apply a stored change."""
    if "lost" in change:
        raise _NotDataError(change["lost"])
    if "order" in change:
        return [(loader.find(path), key, LAST) for key in map(loader.value, change["order"])]
    value = loader.value(*change["set"].values()) if "set" in change else MISSING
    return [(loader.find(path[:-1]), path[-1], value)]


def _name(path: Path) -> str:
    return "deps" + "".join(f".{key}" for key in path)


def _member(owner: object, name: str) -> Any:
    return getattr(owner, "__dict__", {}).get(name)


class _NotDataError(ValueError):
    """A value in `deps` cannot be stored, or a replay cannot restore it."""


class _Snapshot:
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
                    if not _is_scalar(type(part)) and id(part) not in self.paths:
                        self.paths[id(part)] = (*self.paths[id(each)], key)
                        found.append(part)

    def parts_now(self, value: Any) -> dict[Any, Any] | None:
        """Return an object's current items or attributes, or None if snapshots do not inspect the object."""
        kind = type(value)
        if value is not self.deps:
            return _parts(value) if _is_data(kind) and not _is_client(value) else None
        if _is_data(kind):
            return _parts(value)
        if _is_scalar(kind) or callable(value) or (_is_client(value) and not _is_record(kind)):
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


class _Dumper:
    """Converts the values that one step put into `deps` to JSON.

    An object that was in `deps` before the step is stored as its path, so that a replay preserves its
    identity.
    """

    def __init__(self, before: _Snapshot) -> None:
        self._before = before
        self.numbers: dict[int, int] = {}
        """The serial number of each new object, keyed by its `id()`. Repeated references store this number."""

    def path(self, path: Path) -> list[Any]:
        """Return the keys of a path as a JSON list."""
        return [_Dumper(self._before).value(key) for key in path]

    def value(self, value: Any, replaces: Path | None = None) -> Any:
        """Return a value as JSON.

        `replaces` is the path of the old value that this value replaces. Strings and bytes that are unchanged
        from the old value are stored as paths, since they may be secrets.

        Raises:
            _NotDataError: The value cannot be stored.
        """
        if (
            replaces is not None
            and isinstance(value, str | bytes)
            and _is_same(self._before.at(replaces), value)
        ):
            return {"old": self.path(replaces)}
        if _is_scalar(type(value)):
            return _dump_scalar(value)
        if not _is_data(type(value)) and id(value) not in self._before.paths:
            raise _NotDataError(f"an object of the class {type(value).__name__} cannot be stored")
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
                raise _NotDataError(
                    "a defaultdict can be stored only if its default_factory is list, dict, set, int, "
                    "float or str"
                )
            stored["factory"] = name_of(value.default_factory)
        if isinstance(value, set | frozenset):
            return stored | {"items": self.path(tuple(value))}
        parts = {key: self.value(part, replaces and (*replaces, key)) for key, part in _parts(value).items()}
        if isinstance(value, SEQUENCES):
            return stored | {"items": list(parts.values())}
        # Store each value under its name, because the monitor recognises secrets by their keys.
        return stored | {"parts": [[*self.path((key,)), {str(key): part}] for key, part in parts.items()]}


class _Loader:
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
        if kind is None or not (_is_scalar(kind) if "value" in stored else _is_data(kind)):
            raise _NotDataError(f"{stored['class']} is not imported, or is not a class that holds only data")
        if "value" in stored:
            return _load_scalar(kind, stored)
        parts = ((self.value(key), self.value(*named.values())) for key, named in stored.get("parts", ()))
        if kind is frozendict:
            value: Any = frozendict(parts)  # This uses up the parts.
        elif "items" in stored:
            items = map(self.value, stored["items"])
            value = deque(items, stored["maxlen"]) if kind is deque else getattr(kind, "_make", kind)(items)
        else:
            value = defaultdict(class_named(stored["factory"])) if kind is defaultdict else kind.__new__(kind)
        self._new[stored["number"]] = value
        for key, part in parts:
            _set_part(value, key, part)
        return value


def _set_part(holder: Any, key: Any, value: Any) -> None:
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


def _is_same(old: object, new: object) -> bool:
    """Whether two values are the same object, or scalars with the same type and `repr`."""
    return old is new or (type(old) is type(new) and _is_scalar(type(new)) and repr(old) == repr(new))


@_per_class
def _is_scalar(kind: type) -> bool:
    """Whether instances of this class are stored as single values, like numbers, strings, dates and enums."""
    return issubclass(kind, _SCALARS)


def _is_client(value: Any) -> bool:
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
    if isinstance(value, dict | frozendict):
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
    return str(value) if _is_scalar(type(value)) else ""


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
    raise _NotDataError(f"a value of the class {kind.__name__} cannot be stored")


def _load_scalar(kind: Any, stored: dict[str, Any]) -> Any:
    if kind is float or issubclass(kind, PurePath):
        return kind(stored["value"])
    if kind is bytes:
        return bytes.fromhex(stored["value"])
    value = JSON_CODEC.load(kind, stored["value"])
    return value.astimezone(ZoneInfo(stored["zone"])) if "zone" in stored else value
