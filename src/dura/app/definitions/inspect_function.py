"""Inspects a task's function: whether it takes a context, whether it is async, and its result type."""

import inspect
import sys
from collections.abc import Callable, Iterator
from dataclasses import is_dataclass
from functools import partial
from types import CodeType
from typing import Annotated, Any, Final, get_args, get_origin

from dura.base.log import logger_of
from dura.errors import InvalidValue
from dura.values.codecs.annotations import names_of_function, read, signature_of, text_of
from dura.values.codecs.builder import codec_of
from dura.values.codecs.codec import Codec
from dura.values.codecs.signatures import is_mocked_function, returns

logger = logger_of("dura.app")

_CONTEXTS: Final = ("Context", "AsyncContext")

_MARKS_OF_MODELS: Final = ("__pydantic_fields__", "model_fields", "__struct_fields__", "__attrs_attrs__")


only_waiting: Final[set[CodeType]] = set()
"""The code of the functions that have the decorator `only_waits`."""


def kind_of(fn: Callable[..., Any]) -> tuple[bool, bool]:
    """Return whether a task's function takes a context, and whether it is async.

    A sync wrapper of an async function may call `asyncio.run` itself, so it counts as async only if it takes
    an `AsyncContext`.

    Raises:
        InvalidValue: The context parameter has no annotation, or the wrong one.
    """
    is_async = is_async_function(fn)
    context = _context_of(fn, is_async=is_async)
    if context is None:
        return False, is_async
    if context == "AsyncContext":
        is_async = any(map(inspect.iscoroutinefunction, _layers(fn)))
    else:
        is_async = inspect.iscoroutinefunction(fn)
    if context != _CONTEXTS[is_async]:
        raise InvalidValue(
            f"{_name(fn)} is {'an async' if is_async else 'a synchronous'} function, so the type of its "
            f"first parameter must be {_CONTEXTS[is_async]}, not {context}"
        )
    return True, is_async


def is_async_function(fn: object) -> bool:
    """Whether calling `fn` is certain to return a coroutine. False for a sync wrapper of an async function."""
    return any(map(returns_coroutine, _layers(fn, wrapped=False)))


def returns_coroutine(fn: object) -> bool:
    """Do what `inspect.iscoroutinefunction` does, which raises or answers wrongly for some mocks."""
    if is_mocked_function(fn):
        return isinstance(fn, sys.modules["unittest.mock"].AsyncMockMixin)
    return inspect.iscoroutinefunction(fn)


def only_waits[F: Callable[..., Any]](function: F) -> F:
    """Mark an async function as one that only waits, and then returns or raises the outcome.

    When several such functions are gathered, the run need not be woken each time one of them could return.
    """
    only_waiting.add(function.__code__)
    return function


def result_of(fn: Callable[..., Any]) -> Codec:
    """Return the codec for a task function's result. A generator is run to its end, and its result is None."""
    if any(map(_is_generator, _layers(fn, wrapped=False))):
        return codec_of(None)
    if any(map(_is_generator, _layers(fn))):
        # A decorator wraps the generator, and may either return it (result None) or collect its items.
        *_, inner = _layers(fn)
        declared = read(signature_of(fn).return_annotation, names_of_function(inner))
        try:
            return codec_of(Any if declared is inspect.Signature.empty else declared | None)
        except InvalidValue, TypeError:
            return codec_of(Any)
    return returns(fn)


def _layers(fn: Any, *, wrapped: bool = True) -> Iterator[Any]:
    """Yield a callable, and what it calls in turn: through partials, `__call__` and, with `wrapped`, decorators."""
    seen = set()
    while id(fn) not in seen:
        seen.add(id(fn))
        yield fn
        if isinstance(fn, partial):
            fn = fn.func
        elif inspect.isfunction(call := type(fn).__call__):
            yield from _layers(call, wrapped=wrapped)
            fn = getattr(fn, "__wrapped__", fn) if wrapped else fn
        elif wrapped:
            fn = getattr(fn, "__wrapped__", fn)


def _is_generator(fn: object) -> bool:
    return inspect.isgeneratorfunction(fn) or inspect.isasyncgenfunction(fn)


def _context_of(fn: Callable[..., Any], *, is_async: bool) -> str | None:
    """Return "Context" or "AsyncContext" if the function's first parameter is a context, else None."""
    try:
        first = next(iter(signature_of(fn).parameters.values()), None)
    except TypeError, ValueError:
        return None
    if first is None:
        return None
    if first.annotation is inspect.Parameter.empty:
        if first.name == "ctx":
            raise InvalidValue(
                f"the first parameter of {_name(fn)} needs a type annotation: write `ctx: "
                f"{_CONTEXTS[is_async]}`. Without it, ctx would be treated as an ordinary argument."
            )
        return None
    *_, inner = _layers(fn)
    found = _resolved(first.annotation, names_of_function(inner))
    bases = found.__mro__ if isinstance(found, type) else ()
    for base in bases:
        if base.__name__ in _CONTEXTS and base.__module__.startswith("dura."):
            return base.__name__
    # Fall back on the annotation's name, for a class imported only for type checking or a user's protocol.
    name = text_of(first.annotation) or str(getattr(first.annotation, "__name__", ""))
    name = name.strip("'\"").rpartition(".")[2]
    if name not in _CONTEXTS or (bases and _holds_data(found)):
        return None
    if bases and found.__name__ in _CONTEXTS and not getattr(found, "_is_protocol", False):
        logger.warning(
            "the parameter %s of %s has the type %s.%s, which is not dura's context class but has the same "
            "name, so dura passes the task's context in this parameter. If you want the context, import %s "
            "from dura. Otherwise, do not make this the first parameter.",
            first.name,
            _name(fn),
            found.__module__,
            found.__qualname__,
            name,
        )
    return name


def _resolved(annotation: object, names: dict[str, Any]) -> Any:
    """Return the type that an annotation means, resolving strings, `Annotated` and `type` aliases."""
    found = read(annotation, names)
    if get_origin(found) is Annotated:
        return _resolved(get_args(found)[0], names)
    if type(found).__name__ == "TypeAliasType":
        try:
            return _resolved(found.__value__, names)
        except NameError, RecursionError:
            return None
    return found


def _holds_data(cls: type) -> bool:
    """Whether `cls` is a data class or model, which cannot be meant as dura's context despite its name."""
    is_model = any(hasattr(cls, mark) for mark in _MARKS_OF_MODELS)
    return is_model or is_dataclass(cls) or issubclass(cls, dict | tuple)


def _name(fn: object) -> str:
    return str(getattr(fn, "__qualname__", type(fn).__qualname__))
