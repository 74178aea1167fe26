"""Finds the class of a stored exception among those that are loaded. Several may have its name, if they are made at run time."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from dura.app.replay.withheld import is_asked_by_application, is_reporting


class StandIn:
    """Marks the classes that a replay makes in place of real ones."""

    __slots__ = ()


class StoredClass:
    """The class of a stored exception. `facts`: what `facts_of` has returned."""

    def __init__(self, path: str, facts: dict[str, Any]) -> None:
        self._path, self.facts = path, facts
        self.may_get_namesakes = "service" in facts
        """Whether the class that the code will ask for may not exist yet. botocore makes them at their first use."""

    def loaded(self) -> type | None:
        """The latest class that it may be; None if there is none, or if that is known to be a poor guess."""
        found = self._candidates()
        if self.facts.get("shadowed") or len(set(map(_service_of, found))) > 1:
            return None
        return found[-1] if found else None

    def is_in_doubt(self) -> bool:
        """Whether it is unknown which class it is. A function that defines a class uses the one from its latest call."""
        return bool(self.facts.get("shadowed")) or (
            "<locals>" not in self._path and len(self._candidates()) > 1
        )

    def as_property(self, in_doubt: Callable[[], None]) -> property:
        """The `__class__` of a stand-in. `isinstance` reads it before it says no, and so accepts a class that was loaded late."""

        def real(error: BaseException) -> type:
            if is_asked_by_application() and not is_reporting() and self.is_in_doubt():
                in_doubt()
            return self.loaded() or type(error)

        return property(real)

    def _candidates(self) -> list[type]:
        found, service = classes_at(self._path, BaseException), self.facts.get("service")
        return [each for each in found if service is None or _service_of(each) == service]


def facts_of(kind: type) -> dict[str, Any]:
    """What tells an exception's class from others with its path. It is empty for a class that can be imported."""
    if issubclass(kind, StandIn):
        return dict(vars(kind).get("_dura_facts", {}))
    service = _service_of(kind)
    same = [each for each in classes_at(path_of(kind), BaseException) if _service_of(each) == service]
    facts = {"service": service, "shadowed": len(same) > 1 and same[-1] is not kind}
    return {name: fact for name, fact in facts.items() if fact}


def path_of(kind: type) -> str:
    """The module and the name of a class."""
    # In the processes of a pool, the main module has another name.
    return f"{str(kind.__module__).replace('__mp_main__', '__main__')}:{kind.__qualname__}"


def classes_at(path: str, base: type) -> list[type]:
    """The loaded classes with this path, the latest last."""
    module, _, name = path.partition(":")
    named = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    if isinstance(named, type) and issubclass(named, base):
        return [named]
    # It may be defined in a function or a class, or made at run time.
    left, found = [base], {}
    for kind in left:
        if kind.__qualname__ == name and path_of(kind) == path and not issubclass(kind, StandIn):
            found[id(kind)] = kind
        left += type.__subclasses__(kind)
    return list(found.values())


def _service_of(kind: type) -> str | None:
    """The service for which botocore has made a class. It makes one for each service and session, all with the same path."""
    if kind.__module__ != "botocore.errorfactory":
        return None
    owners = sys.modules[kind.__module__].BaseClientExceptions.__subclasses__()
    return next((str(each.__name__) for each in owners if vars(each).get(kind.__name__) is kind), None)
