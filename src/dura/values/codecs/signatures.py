"""Finds the codecs for a function's parameters and result, from its annotations."""

import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import date
from functools import partial
from inspect import Parameter
from itertools import starmap
from types import FunctionType, MethodType
from typing import Any, Final, get_args, get_origin
from weakref import ref

from dura.errors import InvalidValue, NotStorable, Unfit, shown
from dura.values.codecs.annotations import annotations_of, names_of_function, read, signature_of
from dura.values.codecs.builder import codec_of, result_codecs
from dura.values.codecs.codec import ANY, Codec
from dura.values.stored_json import with_deep_stack

_AWAITABLES: Final = frozenset({"Awaitable", "Coroutine", "Future", "Task"})


def returns(function: Callable[..., Any]) -> Codec:
    """Return the codec for a function's result. For an async function, that is the awaited result.

    For a class, and for `datetime.now` and `date.today`, the result type is the class. Without an annotation,
    results must be plain JSON. The attribute `__dura_returns__` overrides the annotation; dura sets it on its
    own functions whose results were stored as another type.

    Raises:
        InvalidValue: The function's results cannot be stored. The message says what to do.
    """
    if (kept := result_codecs.get(key := id(function))) is not None:
        return kept[0]
    # A step's lambda is a new function on each call, so caching its codec would not help.
    is_lambda = type(function) is FunctionType and function.__name__ == "<lambda>"
    if is_lambda and not (function.__dict__ or annotations_of(function)):
        return ANY
    if isinstance(function, partial):
        return returns(function.func)
    if isinstance(function, MethodType):
        return returns(function.__func__)
    if is_mocked_function(function):
        return _of_mock(function)
    if isinstance(function, type):
        return codec_of(function)
    if inspect.isbuiltin(function) and function.__name__ in ("now", "utcnow", "today"):
        owner = function.__self__
        if isinstance(owner, type) and issubclass(owner, date):
            return codec_of(owner)
    if not inspect.isroutine(function) and not hasattr(function, "__wrapped__"):
        call = type(function).__call__
        return returns(call) if inspect.isfunction(call) else ANY
    annotation = annotations_of(function).get("return", Parameter.empty)
    annotation = getattr(function, "__dura_returns__", None) or read(annotation, names_of_function(function))
    if getattr(get_origin(annotation), "__name__", None) in _AWAITABLES:
        annotation = get_args(annotation)[-1]
    try:
        codec = codec_of(annotation)
    except InvalidValue as error:
        raise InvalidValue(f"the return type of {_name(function)} cannot be stored. {error}") from None
    with suppress(TypeError):  # Some functions written in C have no weak references.
        # The weakref callback removes the entry before another function can reuse the id. The callback is not
        # Python code, in which a Ctrl-C would be swallowed.
        result_codecs[key] = codec, ref(function, partial(result_codecs.pop, key))
    return codec


def is_mocked_function(value: object) -> bool:
    """Whether a value is a mock with a function as its `spec`, which claims to be a function but has no code."""
    mock = sys.modules.get("unittest.mock")
    return mock is not None and isinstance(value, mock.NonCallableMock) and inspect.isroutine(value)


class Parameters:
    """Converts a function's arguments to a JSON object keyed by parameter name, and back. See `parameters`."""

    def __init__(self, name: str, signature: inspect.Signature, codecs: dict[str, Codec]) -> None:
        self.name = name
        self.signature = signature
        self._codecs = codecs
        self.has_tags = any(codec.has_tags for codec in codecs.values())
        """Whether a parameter has a union whose members their JSON does not tell apart."""
        self.has_unresolved = any(codec.has_unresolved for codec in codecs.values())
        """Whether the type of a parameter, or one inside it, cannot be resolved at run time."""
        found = signature.parameters.values()
        self._positional = [each.name for each in found if each.kind is Parameter.POSITIONAL_OR_KEYWORD]
        self._named = {
            *self._positional,
            *(each.name for each in found if each.kind is Parameter.KEYWORD_ONLY),
        }
        """The parameters that can be passed by name. A call with only these needs no `Signature.bind`."""
        self._required = {
            each.name for each in found if each.default is Parameter.empty or each.name not in self._named
        }

    def codec_of(self, name: str) -> Codec:
        return self._codecs[name]

    def dump(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Convert the arguments of a call to JSON values. Defaults are not stored.

        Raises:
            TypeError: The function cannot be called like this.
            NotStorable: An argument does not have the type of its annotation.
        """
        given = dict(zip(self._positional, args, strict=False)) | kwargs
        if len(given) < len(args) + len(kwargs) or not self._required <= given.keys() <= self._named:
            try:
                given = self.signature.bind(*args, **kwargs).arguments
            except TypeError as error:
                raise TypeError(f"{self.name}(): {error}") from None
        stored = {}
        for name, codec in self._codecs.items():
            if name in given:
                value = given[name]
                stored[name] = value if type(value) in codec.as_is else codec.dump(value, self.name, name)
        return stored

    def require_resolved(self, stored: Any) -> None:
        """Check the arguments of a spawn by name, whose JSON may stand for any type, as `"19.99"` for a Decimal.

        Raises:
            Unfit: A value other than None has a type that cannot be resolved.
        """
        if not self.has_unresolved or type(stored) is not dict:
            return
        for name, codec in self._codecs.items():
            if advice := with_deep_stack(_unresolved_in, codec, stored.get(name)):
                raise Unfit(
                    f"{self.name}: dura cannot read the parameter {name}, because it cannot resolve a "
                    f"type that the value needs. {advice}"
                )

    def reread(self, stored: dict[str, Any] | None) -> dict[str, Any]:
        """Return stored arguments as today's code would store them, with today's defaults filled in.

        Raises:
            Unfit: The stored arguments no longer fit the function.
        """
        args, kwargs = self.load(stored)
        found = dict(stored or {})
        for name, value in self.signature.bind(*args, **kwargs).arguments.items():
            with suppress(NotStorable):  # A default may be any object.
                found[name] = self._codecs[name].dump(value, self.name, name)
        return found

    def load(self, stored: dict[str, Any] | None) -> tuple[list[Any], dict[str, Any]]:
        """Convert stored arguments back to the `args` and `kwargs` for a call of the function.

        Raises:
            Unfit: The function has changed, and the stored arguments no longer fit it.
        """
        if stored is None:
            stored = {}
        if type(stored) is not dict:
            raise Unfit(
                f"{self.name}: the stored params must be a dict of its parameters, not {shown(stored)}."
            )
        args: list[Any] = []
        if len(self._positional) == len(self._codecs) and stored.keys() == self._named:
            for name, codec in self._codecs.items():
                value = stored[name]
                args.append(
                    value if type(value) in codec.as_is else codec.load(value, self.name, name, is_input=True)
                )
            return args, {}
        if unknown := stored.keys() - self._codecs.keys():
            names = ", ".join(map(repr, sorted(unknown)))
            raise Unfit(
                f"{self.name} has no parameter {names}, but the stored task passes it. Add the parameter "
                "again, with a default."
            )
        kwargs: dict[str, Any] = {}
        for name, parameter in self.signature.parameters.items():
            kind = parameter.kind
            if name in stored:
                value = self._codecs[name].load(stored[name], self.name, name, is_input=True)
            elif kind is Parameter.VAR_POSITIONAL or kind is Parameter.VAR_KEYWORD:
                continue
            elif parameter.default is Parameter.empty:
                raise Unfit(
                    f"{self.name}: the stored task has no value for the parameter {name}. Give the "
                    "parameter a default."
                )
            else:
                value = parameter.default
            if kind is Parameter.VAR_POSITIONAL:
                args.extend(value)
            elif kind is Parameter.VAR_KEYWORD:
                kwargs.update(value)
            elif kind is Parameter.KEYWORD_ONLY:
                kwargs[name] = value
            else:
                args.append(value)
        return args, kwargs


def parameters(function: Callable[..., Any], *, skip_first: bool = False) -> Parameters:
    """Describe what a function takes.

    Call this when the function is first used, since annotations can name what its module defines later.

    Args:
        function: The function.
        skip_first: Leave out the first parameter, which is the context.

    Raises:
        InvalidValue: A parameter cannot be stored. The message says what to do.
    """
    signature = signature_of(function)
    found = list(signature.parameters.values())[skip_first:]
    names = names_of_function(function)
    codecs = {}
    for each in found:
        annotation = read(each.annotation, names)
        if each.kind is Parameter.VAR_POSITIONAL:
            annotation = tuple[annotation, ...]  # type: ignore[valid-type]
        elif each.kind is Parameter.VAR_KEYWORD:
            annotation = dict[str, annotation]  # type: ignore[valid-type]
        try:
            codecs[each.name] = codec_of(annotation)
        except InvalidValue as error:
            raise InvalidValue(
                f"the parameter {each.name} of {_name(function)} has a type that cannot be stored. {error}"
            ) from None
    return Parameters(_name(function), signature.replace(parameters=found), codecs)


def _unresolved_in(codec: Codec | None, stored: Any) -> str:
    """Return the advice for the first part of a JSON value whose type cannot be resolved, or "" if it has none."""
    if codec is None or stored is None:
        return ""
    parts: list[tuple[Codec | None, Any]] = []
    if codec.members:
        tags = stored if type(stored) is dict else {}
        parts = [(member, tags.get(f"${name}", stored)) for name, member in codec.members.items()]
    elif codec.part is not None and type(stored) in codec.kinds:
        items = stored.items() if type(stored) is dict else enumerate(stored)
        parts = [(codec.part(key), item) for key, item in items]
    return codec.unresolved or next(filter(None, starmap(_unresolved_in, parts)), "")


def _of_mock(fake: Any) -> Codec:
    """Return the result codec of the function that a mock wraps, with `functools.wraps` or its own `wraps`."""
    spied = fake._mock_wraps  # noqa: SLF001 - a mock has no public name for its `wraps`
    mock = sys.modules["unittest.mock"]
    if spied is None and fake.side_effect is None and isinstance(fake.return_value, mock.NonCallableMock):
        return ANY  # It returns another mock, which no annotation would accept.
    wrapped = vars(fake).get("__wrapped__", spied)
    return ANY if wrapped is None else returns(wrapped)


def _name(function: Any) -> str:
    return str(getattr(function, "__qualname__", None) or type(function).__qualname__).rpartition(
        "<locals>."
    )[2]
