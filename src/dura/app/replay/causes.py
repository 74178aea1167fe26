"""The stored form of an exception, from which a replay rebuilds the cause of a `StepFailed` or a `TaskFailed`.

It has the class, and the small scalar attributes and arguments. Of an attribute that is an object, such as a response, it has only the
whole numbers. Headers, bodies and secrets are never stored. A placeholder stands for whatever is missing, so that code which looks at it
cannot take another branch than in the first run.
"""

from __future__ import annotations

import math
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum
from itertools import islice
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, Final, NoReturn

from dura.app.replay.placeholders import UnfitPlaceholder

Form = dict[str, Any]

Missing = Callable[[str], NoReturn]
"""Ends the code that uses a part which was not stored. It is given the part's name."""

_LONGEST_TEXT: Final = 200
_MOST_PARTS: Final = 30
"""Attributes or arguments of one exception whose values are stored."""

_MOST_EXCEPTIONS: Final = 200
"""In one form: the members of groups, causes, and attributes that are exceptions."""

_MOST_LINKS: Final = 5
"""The length of a chain of causes and such attributes."""

_PAYLOAD: Final = re.compile(
    r"header|cookie|body|content|payload|response|request(?!_?id)|(?:^|_)(?:text|data|doc|json|output|stdout|stderr|params)$",
    re.IGNORECASE,
)


def stored_form(error: BaseException, message_of: Callable[[BaseException], str]) -> Form:
    """What is kept of an exception, as JSON values, without its own message. `message_of` returns that of any exception."""
    left = _MOST_EXCEPTIONS

    def part_of(value: Any, links: int) -> Any:
        if issubclass(type(value), BaseException) and links < _MOST_LINKS and left > 0:
            return {"exception": form_of(value, links + 1)}
        return _part(value)

    def form_of(each: BaseException, links: int = 0) -> Form:
        nonlocal left
        left -= 1
        message = message_of(each)
        form: Form = {"classes": [_path(kind) for kind in type(each).__mro__ if _is_worth_naming(kind)]}
        form["message"] = message
        if isinstance(each, BaseExceptionGroup):
            form["args"] = [each.message[:_LONGEST_TEXT]]
            # Beyond the limit, one member of each class still tells `except*` what it has to know.
            kinds: set[type] = set()
            form["members"] = []
            for member in each.exceptions:
                is_new = type(member) not in kinds or isinstance(member, BaseExceptionGroup)
                if left > 0 or (is_new and left > -_MOST_EXCEPTIONS) or not kinds:
                    kinds.add(type(member))
                    form["members"].append(form_of(member, links))
        elif not _has_only_message(each):
            form["args"] = [
                {} if _is_unshown(value, message) else part_of(value, links)
                for value in _args(each)[:_MOST_PARTS]
            ]
        if attributes := {name: part_of(value, links) for name, value in _attributes(each)}:
            form["attributes"] = attributes
        if each.__cause__ is not None and links < _MOST_LINKS and left > 0:
            form["cause"] = form_of(each.__cause__, links + 1)
        return form

    form = form_of(error)
    del form["message"]
    return form


def rebuilt(form: Any, message: str, missing: Missing | None) -> BaseException | None:
    """The exception for a stored form; None if there is no form. No module is imported, and no `__init__` called.

    Args:
        form: What `stored_form` has returned.
        message: The exception's text.
        missing: Is called when code uses a part that was not stored. Without it, such parts are None.
    """
    # An application that uses the engine may store any JSON as the reason of a failure.
    if not isinstance(form, dict) or "classes" not in form:
        return None
    is_armed = False

    def used(part: str) -> NoReturn:
        if is_armed and missing is not None:
            missing(part)
        raise LookupError(part)

    def value_of(part: str, stored: Any) -> Any:
        if isinstance(stored, list):
            with suppress(LookupError, TypeError):
                return _find_class(stored[0], Enum)[stored[1]]  # type: ignore[index]
            stored = {}
        if not isinstance(stored, dict):
            return stored
        if isinstance(inner := stored.get("exception"), dict):
            return rebuilt(inner, inner["message"], missing)
        if missing is None:
            return _Numbers(stored) if stored else None
        return _Withheld(f"{name}.{part}", stored, used)

    paths = form["classes"] or ["builtins:BaseException"]
    name = paths[0].rpartition(":")[2].rpartition(".")[2]
    args = [value_of("args", each) for each in form.get("args", [message])]
    if "members" in form:
        args.append([rebuilt(each, each["message"], missing) for each in form["members"]])
    attributes = {key: value_of(key, each) for key, each in form.get("attributes", {}).items()}
    error = _instance(_find_class(paths[0], BaseException), args, attributes)
    if error is None or not _says(error, message):
        error = _stand_in(paths, message, args, attributes, None if missing is None else used)
    if (cause := form.get("cause")) is not None:
        BaseException.__setattr__(error, "__cause__", rebuilt(cause, cause["message"], missing))
    is_armed = True
    return error


class _Withheld(UnfitPlaceholder):
    """A part of an exception of which at most some numbers were stored."""

    def __init__(self, part: str, numbers: dict[str, int], used: Missing) -> None:
        super().__init__(lambda: used(part))
        self._part, self._numbers, self._missing = part, numbers, used

    def __getattr__(self, name: str) -> int:
        if name.startswith("__"):
            raise AttributeError(name)  # Python looks for these when it prints the exception.
        return self._numbers[name] if name in self._numbers else self._missing(f"{self._part}.{name}")

    def __repr__(self) -> str:
        return "<not stored>"


class _Numbers:
    """The same where nothing may stop the code. Everything but the numbers is None."""

    def __init__(self, numbers: dict[str, int]) -> None:
        self._numbers = numbers

    def __getattr__(self, name: str) -> int | None:
        if name.startswith("_"):
            raise AttributeError(name)
        return self._numbers.get(name)


class _StandIn:
    """Marks the classes that `_stand_in` makes."""

    __slots__ = ()


# --- storing ----------------------------------------------------------------------------------------------------------


def _path(kind: type) -> str:
    # In the processes of a pool, the main module has another name.
    return f"{str(kind.__module__).replace('__mp_main__', '__main__')}:{kind.__qualname__}"


def _is_worth_naming(kind: type) -> bool:
    return issubclass(kind, BaseException) and kind is not BaseException


def _args(error: BaseException) -> tuple[Any, ...]:
    """A class may use the name `args` for something else."""
    return BaseException.args.__get__(error)  # type: ignore[attr-defined, no-any-return]


def _has_only_message(error: BaseException) -> bool:
    return list(map(type, _args(error))) == [str] and type(error).__str__ is BaseException.__str__


def _is_unshown(argument: object, message: str) -> bool:
    """An argument has no name that could say what it is. So a text is only kept if the message shows it anyway."""
    return type(argument) is str and argument not in message and repr(argument) not in message


def _attributes(error: BaseException) -> Iterator[tuple[str, Any]]:
    """The attributes, with an empty dict in place of each that must not be stored."""
    from dura.redaction import Redaction  # Takes long to load, and is only needed for errors.

    hides = Redaction.from_environment().hides
    for number, (name, value) in enumerate(_fields(error)):
        is_private = number >= _MOST_PARTS or (value is not None and type(value) is not bool and hides(name))
        is_payload = issubclass(type(value), str) and _PAYLOAD.search(name)
        yield name, {} if is_private or is_payload else value


def _fields(error: BaseException) -> Iterator[tuple[str, object]]:
    """The attributes in the exception's dict and in its slots."""
    for name, value in list(vars(error).items()):
        if type(name) is str and not name.startswith("__"):
            yield name, value
    for kind in filter(_is_worth_naming, type(error).__mro__):
        for name, slot in vars(kind).items() if kind is not BaseExceptionGroup else ():
            if isinstance(slot, MemberDescriptorType | GetSetDescriptorType) and not name.startswith("__"):
                with suppress(Exception):  # It is not set.
                    value = slot.__get__(error)
                    # Python reads most of those of its own classes to print a traceback, so they cannot be placeholders.
                    if kind.__module__ != "builtins" or (
                        value is not None and (kind is OSError or _is_scalar(value))
                    ):
                        yield name, value


def _part(value: Any) -> Any:
    """A scalar as it is, a member of an enum as a list of its class and its name, and anything else as a dict of its numbers."""
    kind = type(value)
    if _is_scalar(value):
        return value
    if issubclass(kind, Enum):
        return [_path(kind), value.name]
    if kind is _Withheld or kind is _Numbers:
        return value._numbers  # noqa: SLF001
    try:
        fields = list(object.__getattribute__(value, "__dict__").items())
    except AttributeError:
        return {}
    numbers = (
        (name, each if type(each) is bool else int(each))
        for name, each in fields
        if type(name) is str
        and not name.startswith("_")
        and issubclass(type(each), int)
        and _is_scalar(int(each))
    )
    return dict(islice(numbers, _MOST_PARTS))


def _is_scalar(value: Any) -> bool:
    kind = type(value)
    if kind is str:
        return len(value) <= _LONGEST_TEXT
    if kind is int:
        return bool(abs(value) < 2**63)
    return value is None or kind is bool or (kind is float and math.isfinite(value))


# --- rebuilding -------------------------------------------------------------------------------------------------------


def _find_class(path: str, base: type) -> type | None:
    """The loaded class with this path."""
    module, _, name = path.partition(":")
    found = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    if isinstance(found, type) and issubclass(found, base):
        return found
    # It may be defined in a function or a class, or made at run time. Of several, the latest one is in use.
    left, found = [base], None
    while left:
        kind = left.pop(0)
        if kind.__qualname__ == name and _path(kind) == path and not issubclass(kind, _StandIn):
            found = kind
        left += type.__subclasses__(kind)
    return found


def _instance(kind: Any, args: list[Any], attributes: dict[str, Any]) -> BaseException | None:
    """An instance of a class; None if it cannot be made without its constructor."""
    try:
        builtin = kind
        while builtin.__module__ != "builtins":
            builtin = builtin.__base__  # Of several bases, this one has the layout.
        error: BaseException = builtin.__new__(kind, *(args if issubclass(kind, BaseExceptionGroup) else ()))
        BaseException.args.__set__(error, tuple(args))  # type: ignore[attr-defined]
        for name, value in attributes.items():
            object.__setattr__(error, name, value)
    except (AttributeError, TypeError, ValueError):
        return None
    return error


def _says(error: BaseException, message: str) -> bool:
    try:
        return str(error) == message
    except Exception:  # noqa: BLE001 - it is the application's code, which may miss a part
        return False


def _stand_in(
    paths: list[str], message: str, args: list[Any], attributes: dict[str, Any], used: Missing | None
) -> BaseException:
    """An instance of a new class with the same name and the stored message. It derives from the nearest class that allows that."""
    module, _, name = paths[0].partition(":")

    def absent(_: object, attribute: str) -> NoReturn:
        # The real class may have it as a method or a property.
        real = _find_class(paths[0], BaseException)
        if used is not None and not attribute.startswith("_") and (real is None or hasattr(real, attribute)):
            used(f"{name}.{attribute}")
        raise AttributeError(attribute)

    for path in [*paths, "builtins:BaseException"]:
        if (base := _find_class(path, BaseException)) is None:
            continue
        methods: dict[str, Any] = {"__module__": module, "__qualname__": name, "__str__": lambda _: message}
        if path != paths[0]:
            # `isinstance` accepts this too, once the class is loaded.
            real = property(lambda error: _find_class(paths[0], BaseException) or type(error))
            methods |= {"__class__": real, "__getattr__": absent}
        with suppress(TypeError):  # It cannot be a base class.
            kind = type(base)(name.rpartition(".")[2], (base, _StandIn), methods)
            if (error := _instance(kind, args, attributes)) is not None:
                return error
    return Exception(message)
