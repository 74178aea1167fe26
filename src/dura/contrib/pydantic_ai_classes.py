"""Classes by their names, for the values and errors that an agent's steps store. A stored name never causes an import."""

from __future__ import annotations

import sys
from functools import reduce
from typing import Any


def name_of(kind: Any) -> str:
    """The name under which `class_named` finds a class."""
    return f"{kind.__module__}:{kind.__qualname__}"


def class_named(name: str) -> Any:
    """The loaded class with this name, or None. Of several that a function has defined, it is the latest."""
    module, _, path = name.partition(":")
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


def _member(owner: object, name: str) -> Any:
    return getattr(owner, "__dict__", {}).get(name)
