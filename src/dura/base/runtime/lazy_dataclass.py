"""The standard `dataclass` decorator, except that a class with `slots=True` gets its methods at its first use.

Compiling those methods would be a third of the time that dura takes to import, and a program uses few of the classes.

The class gets its slots at once, and a placeholder for each attribute that `dataclasses` generates. Reading a
placeholder applies the standard decorator to a copy of the class, and takes the attributes from that copy. This
needs no lock, since it can be repeated: by a second thread, after Ctrl-C, or in a forked child.
"""

import dataclasses
import inspect  # noqa: F401 - `dataclasses` would import it at a first use, when the process may no longer be able to
from annotationlib import Format, get_annotations
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FunctionType, MemberDescriptorType
from typing import TYPE_CHECKING, Any, ClassVar, Final, get_origin

__all__ = ["dataclass"]

_FOR_ANY_USE: Final = (
    "__dataclass_fields__", "__match_args__", "__init__", "__setattr__", "__delattr__", "__getstate__",
    "__setstate__", "__replace__",
)  # fmt: skip
_FOR_RARE_USE: Final = ("__dataclass_params__", "__repr__", "__eq__", "__hash__")
"""These are generated apart from the others, since they take as long, and few objects are printed or compared."""

if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(cls: type | None = None, /, **options: bool) -> Any:
        if cls is None:
            return partial(dataclass, **options)
        if not options.get("slots"):
            return dataclasses.dataclass(cls, **options)
        return _with_placeholders(cls, options)


class _Placeholder:
    """A descriptor that generates the attributes of its class, and then returns the one that it stood for."""

    def __init__(self, generate: Callable[[type], None]) -> None:
        self._generate = generate

    def __set_name__(self, owner: type[Any], name: str) -> None:
        self._owner, self._name = owner, name

    def __get__(self, instance: object, cls: type) -> Any:
        self._generate(self._owner)
        if self._name not in vars(self._owner):
            return getattr(super(self._owner, cls if instance is None else instance), self._name)
        found = vars(self._owner)[self._name]
        return found.__get__(instance, cls) if callable(found) else found


def _with_placeholders(declared: type, options: dict[str, bool]) -> type:
    names = _field_names(declared)
    slots = [name for name in names if not _has_inherited_slot(declared, name)]
    if options.get("weakref_slot"):
        slots.append("__weakref__")
    body = {name: value for name, value in _body_of(declared).items() if name not in names}
    body |= _placeholders(declared, _FOR_ANY_USE, options | {"repr": False, "eq": False})
    body |= _placeholders(declared, _FOR_RARE_USE, options)
    cls: type = type(declared)(declared.__name__, declared.__bases__, body | {"__slots__": tuple(slots)})
    for value in body.values():
        _redirect_super(value, cls)
    return cls


def _field_names(declared: type) -> list[str]:
    return [
        name
        for name, annotation in get_annotations(declared, format=Format.FORWARDREF).items()
        if annotation is not dataclasses.KW_ONLY and get_origin(annotation) is not ClassVar
    ]


def _has_inherited_slot(declared: type, name: str) -> bool:
    return any(isinstance(getattr(base, name, None), MemberDescriptorType) for base in declared.__bases__)


def _body_of(declared: type) -> dict[str, Any]:
    body = {name: value for name, value in vars(declared).items() if name not in ("__dict__", "__weakref__")}
    return body | {"__qualname__": declared.__qualname__}


def _placeholders(
    declared: type, names: tuple[str, ...], options: dict[str, bool]
) -> dict[str, _Placeholder]:
    missing = [name for name in names if vars(declared).get(name) is None]
    return {name: _Placeholder(partial(_generate, declared, options, missing)) for name in missing}


def _generate(declared: type, options: dict[str, bool], names: list[str], cls: type) -> None:
    copy = type(declared)(declared.__name__, declared.__bases__, _body_of(declared))
    generated = vars(dataclasses.dataclass(**options)(copy))
    for name in names:
        if name in generated:
            _redirect_super(generated[name], cls)
            setattr(cls, name, generated[name])
        else:
            with suppress(AttributeError):  # Another thread has deleted the placeholder.
                delattr(cls, name)


def _redirect_super(method: Any, cls: type) -> None:
    """Let a method that was compiled for another class find `cls` as its `__class__`, which `super()` uses."""
    function = method.fget if isinstance(method, property) else getattr(method, "__func__", method)
    if isinstance(function, FunctionType) and function.__closure__:
        cells = dict(zip(function.__code__.co_freevars, function.__closure__, strict=True))
        if "__class__" in cells:
            cells["__class__"].cell_contents = cls
