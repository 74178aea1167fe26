"""Converts classes to names and back, for the values and errors that an agent's steps store.

Looking up a stored name never imports a module.
"""

from __future__ import annotations

import sys
from functools import reduce
from typing import Any


def name_of(kind: Any) -> str:
    """Return the name `module:qualname`, by which `class_named` finds the class."""
    return f"{kind.__module__}:{kind.__qualname__}"


def class_named(name: str) -> Any:
    """Return the already imported class with this name, or None.

    A class that is defined inside a function can exist several times under one name. The latest one is
    returned.
    """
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
