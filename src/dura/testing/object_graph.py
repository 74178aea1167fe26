"""Inspects containers, closures and application objects for `check_replay`, without running their code.

An object's "parts" are the items, attributes or closure variables that it refers to. An object of a library,
such as a client, is compared only by its type, since its internal state is not the application's concern.
"""

from __future__ import annotations

import io
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import date, time, timedelta
from enum import Enum
from functools import partial
from itertools import islice
from numbers import Number
from operator import length_hint
from pathlib import PurePath
from types import (
    BuiltinMethodType,
    CellType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    NoneType,
    SimpleNamespace,
)
from typing import Any, Final, NamedTuple
from uuid import UUID

from dura.app.declaring.steps import StepCall

Parts = dict[str, object]
"""The objects that one object refers to, keyed by labels such as `[0]` and `.total`."""

UNSET: Final = object()

_SCALARS: Final = (NoneType, str, bytes, Number, date, time, timedelta, Enum, UUID, PurePath)

_MAX_PARTS: Final = 1000
"""Maximum number of items that are inspected in one container."""

_MAX_OBJECTS: Final = 10_000

_MAX_DEPTH: Final = 20


class Reached(NamedTuple):
    """An object found by `ObjectGraph.walk`, with the shortest path of labels from a root to it."""

    root: Any
    labels: tuple[str, ...]
    value: object
    parts: Parts


class ObjectGraph:
    """Traverses and describes Python objects. `is_own` returns whether a source file belongs to the application."""

    def __init__(self, is_own: Callable[[str], bool]) -> None:
        self._is_own = is_own

    def walk(self, roots: Mapping[Any, object]) -> dict[int, Reached]:
        """Return the containers and other inspectable objects that are reachable from `roots`, keyed by `id`."""
        found: dict[int, Reached] = {}
        queue: deque[tuple[Any, tuple[str, ...], object]]
        queue = deque((root, (), value) for root, value in roots.items())
        while queue and len(found) < _MAX_OBJECTS:
            root, labels, value = queue.popleft()
            if id(value) not in found and (parts := self.parts(value)) is not None:
                found[id(value)] = Reached(root, labels, value, parts)
                queue.extend((root, (*labels, label), part) for label, part in parts.items())
        return found

    def follow(self, value: object, labels: tuple[str, ...]) -> list[object]:
        """Return `value` and each object along the path `labels`. The last is `UNSET` if the path no longer exists."""
        way = [value]
        for label in labels:
            way.append((self.parts(way[-1]) or {}).get(label, UNSET))
        return way

    def parts(self, value: Any) -> Parts | None:
        """Return an object's items or attributes by label, or None for a scalar or an object of a library."""
        kind = type(value)  # Avoid `isinstance`, which makes a lazy proxy load its object.
        if issubclass(kind, _SCALARS) or issubclass(kind, type):
            return None
        if issubclass(kind, dict):
            items = list(islice(dict.items(value), _MAX_PARTS))
            return _counted({self._key(key, at): part for at, (key, part) in enumerate(items)}, value)
        if base := next((each for each in (list, tuple, deque) if issubclass(kind, each)), None):
            items = list(islice(base.__iter__(value), _MAX_PARTS))
            return _counted({f"[{at}]": part for at, part in enumerate(items)}, value)
        if issubclass(kind, set):
            items = sorted(list(islice(value, _MAX_PARTS)), key=_name_of)  # noqa: C414 - a step may be changing it
            return _counted({f"[{at}]": part for at, part in enumerate(items)}, value)
        if (parts := _parts_of_known(value)) is not None:
            return parts
        file = getattr(sys.modules.get(kind.__module__), "__file__", None)
        is_own = self._is_own(file) if file else kind.__module__ == "__main__"
        return _attributes(value) if is_own or kind is SimpleNamespace else None

    def text(self, value: object, parts: Parts | None = None) -> str:
        """Return an object's state as text, to compare and to show. If given, `parts` replaces its current contents."""
        seen: set[int] = set()

        def describe(value: object, parts: Parts | None, depth: int) -> str:
            if parts is None:
                return _name_of(value)
            if id(value) in seen or depth > _MAX_DEPTH or len(seen) > _MAX_OBJECTS:
                return "..."
            seen.add(id(value))
            texts = {label: describe(part, self.parts(part), depth + 1) for label, part in parts.items()}
            kind = type(value)
            if kind is CellType:
                return texts[""]
            if issubclass(kind, dict):
                return "{" + ", ".join(f"{label[1:-1]}: {text}" for label, text in texts.items()) + "}"
            if issubclass(kind, list | tuple | deque | set):
                return f"[{', '.join(texts.values())}]"
            return f"{kind.__name__}({', '.join(f'{label[1:]}={text}' for label, text in texts.items())})"

        return describe(value, self.parts(value) if parts is None else parts, 0)

    @staticmethod
    def _key(key: object, position: int) -> str:
        is_plain = all(issubclass(type(each), _SCALARS) for each in (key if type(key) is tuple else (key,)))
        return f"[{key!r}]" if is_plain else f"[key {position}]"


def _counted(parts: Parts, container: Any) -> Parts:
    return parts if len(parts) < _MAX_PARTS else parts | {"[length]": len(container)}


def _name_of(value: Any) -> str:
    if value is UNSET:
        return "not set"
    if issubclass(type(value), int) and value.bit_length() > 10_000:
        return hex(value)  # `repr` raises for an integer with very many digits.
    return repr(value) if issubclass(type(value), _SCALARS) else f"<{type(value).__name__}>"


def _parts_of_known(value: Any) -> Parts | None:
    kind = type(value)
    if kind is FunctionType:
        cells = zip(value.__code__.co_freevars, value.__closure__ or (), strict=True)
        defaults = {".__defaults__": value.__defaults__, ".__kwdefaults__": value.__kwdefaults__}
        return {f".{name}": cell for name, cell in cells} | defaults
    if kind is CellType:
        try:
            return {"": value.cell_contents}
        except ValueError:
            return {"": UNSET}
    if kind is MethodType or kind is BuiltinMethodType:
        return {".__self__": value.__self__, ".__func__": getattr(value, "__func__", None)}
    if kind is partial:
        return {".func": value.func, ".args": value.args, ".keywords": value.keywords}
    if kind is StepCall:  # `ctx.transaction` wraps the user's function in a `StepCall`.
        return {".fn": value.fn, ".args": value.args, ".kwargs": value.kwargs}
    if kind is bytearray:
        return {".value": bytes(value)}
    if kind in (io.StringIO, io.BytesIO) and not value.closed:
        return {".value": value.getvalue()}
    if kind.__module__ == "builtins" and issubclass(kind, Iterator):
        with suppress(RuntimeError):
            return {".remaining": length_hint(value)}
    return None


def _attributes(value: object) -> Parts:
    found: dict[str, object] = {}
    with suppress(AttributeError):
        found |= object.__getattribute__(value, "__dict__")
    for base in type(value).__mro__:
        for name, slot in vars(base).items():
            if isinstance(slot, MemberDescriptorType):
                with suppress(AttributeError):
                    found[name] = slot.__get__(value)
    return {f".{name}": part for name, part in found.items() if not str(name).startswith("__")}
