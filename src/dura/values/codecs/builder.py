"""Builds the codec and the form for a type annotation, by combining the codecs of the annotation's parts.

The modules `classes`, `scalars` and `pydantic_models` are imported when an annotation first needs them, so that a
script that spawns tasks with plain parameters starts quickly.
"""

import dataclasses
from collections import abc
from collections.abc import Callable, Hashable
from copy import copy
from datetime import datetime, time
from functools import lru_cache
from inspect import Parameter
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    ForwardRef,
    Literal,
    LiteralString,
    Never,
    NewType,
    NoReturn,
    ParamSpecArgs,
    ParamSpecKwargs,
    Self,
    TypeVar,
    Union,
    get_args,
    get_origin,
)
from weakref import ref

from dura.base.clock import unfrozen
from dura.errors import InvalidValue, raised_by_dura, shown
from dura.values.codecs.annotations import (
    Unreadable,
    fields_of_class,
    is_alias,
    is_constraint,
    is_of_pydantic,
    is_qualifier,
    with_arguments,
)
from dura.values.codecs.codec import ANY, JSON, JSON_SCALARS, Codec, Schema, plain_codec, registered
from dura.values.codecs.containers import dict_codec, list_codec, tuple_codec, union_codec
from dura.values.stored_json import encode
lazy from dura.values.codecs.classes import class_codec, fields_of, has_fields
lazy from dura.values.codecs.pydantic_models import outline_of, pydantic_codec
lazy from dura.values.codecs.scalars import SCALARS, literal_codec, registered_codec, scalar_codec

OUTLINE: Final = "x-outline"
"""The keyword in a payload's form that holds the looser schema from `pydantic_models.outline_of`."""

_CONTAINERS: Final[dict[Any, type]] = {
    list: list, abc.Sequence: list, abc.MutableSequence: list, abc.Iterable: list, abc.Collection: list,
    set: set, abc.Set: set, abc.MutableSet: set, frozenset: frozenset,
    dict: dict, abc.Mapping: dict, abc.MutableMapping: dict, frozendict: frozendict,
    tuple: tuple,
}  # fmt: skip
"""Maps each container annotation to the concrete type that its values must have.

For example, a `Sequence` must be a list, so that it comes back as the same type. Only a `frozendict` may
stand for a dict.
"""

_VARIABLES: Final = (TypeVar, ParamSpecArgs, ParamSpecKwargs)

_SAME: Final[dict[Any, Any]] = {None: NoneType, Never: NoneType, NoReturn: NoneType, LiteralString: str}


result_codecs: Final[dict[int, tuple[Codec, ref[Any]]]] = {}
"""The cache of `signatures.returns`, by each function's `id`. A WeakKeyDictionary is three times slower."""


def codec_of(annotation: Any) -> Codec:
    """Return the codec for an annotation.

    Without one, and for `Any`, `object` and type variables, values must be plain JSON.

    Raises:
        InvalidValue: Values of this type cannot be stored. The message says what to do.
    """
    try:
        return _cached(_build, annotation)  # type: ignore[no-any-return]
    except TypeError:  # An unhashable annotation, such as `Annotated[int, []]`, cannot be cached.
        return _build(annotation)


def form_of(kind: Any = bool) -> Schema:
    """Return the form for answers of a type.

    The type may be `bool`, `Literal["red", "green"]`, a dataclass, `Any`, or any other that can be stored.

    Raises:
        InvalidValue: Values of this type cannot be stored, or it contains itself.
    """
    try:
        return codec_of(kind).schema()
    except raised_by_dura(RecursionError):
        raise InvalidValue(
            f"{shown(kind)} is a recursive type, so dura cannot make a form in which a person could enter "
            "it. Use a type that does not contain itself."
        ) from None


def payload_form(annotation: Any) -> str | None:
    """Return the JSON Schema, as text, that a wait stores to describe the payload type that it expects.

    Return None if the type accepts any value, or if no schema can be made for it.
    """
    try:
        return _cached(_build_payload_form, annotation)  # type: ignore[no-any-return]
    except TypeError:  # The annotation is unhashable, so bypass the cache.
        return _build_payload_form(annotation)


def register_type[T](cls: type[T], *, encode: Callable[[T], Any], decode: Callable[[Any], T]) -> None:
    """Tell dura how to store the values of a class: `register_type(Fraction, encode=str, decode=Fraction)`.

    The registration applies wherever an annotation names the class. For a field of a pydantic model, use
    pydantic's serializers instead. Before dura stores a value, it decodes the value once as a test, and
    refuses the value if that fails.

    Call this function while the module of your tasks is imported, so that every process knows the class. A
    later call for the same class replaces the earlier one.

    If you change the encoding, a replay treats an earlier spawn or question that contains such a value as
    changed.

    Args:
        cls: The class.
        encode: A function that takes a value and returns plain JSON. It must not return None, and it must
            always return the same JSON for the same value.
        decode: A function that takes that JSON and returns the value. It must also be able to read what
            earlier versions of your code have stored.

    Raises:
        InvalidValue: `cls` is not a class, or is one of Python's classes that dura stores itself, such as
            `str` or `datetime`.
    """
    if not isinstance(cls, type):
        raise InvalidValue(f"register_type takes a class, not {shown(cls)}")
    if unfrozen(cls) in SCALARS or cls in _CONTAINERS or cls is object:
        raise InvalidValue(
            f"{cls.__name__} cannot be registered, because dura has built-in support for it. Register a "
            "subclass instead."
        )
    for name, function in (("encode", encode), ("decode", decode)):
        if not callable(function):
            raise InvalidValue(f"{name} must be a function, not {shown(function)}")
    registered[cls] = encode, decode
    forget_annotations()


class Builder:
    """Builds the codecs for an annotation and all types inside it. Recursive types are supported."""

    def __init__(self) -> None:
        self._begun: dict[Any, Codec] = {}
        self.has_notes = self.has_tags = self.has_constraints = self.has_classes = self.has_unresolved = False
        """What the builder has found in any of the types. See the attributes of `Codec`."""

    def codec(self, annotation: Any) -> Codec:
        """Return the codec for an annotation, or for a part of it."""
        codec = self._codec(self._without_metadata(annotation))
        self.has_classes |= codec.class_name is not None
        self.has_tags |= codec.has_tags
        self.has_unresolved |= bool(codec.unresolved)
        return codec

    def _without_metadata(self, annotation: Any) -> Any:
        if get_origin(annotation) is not Annotated:
            return annotation
        base, *metadata = get_args(annotation)
        self.has_constraints |= any(map(is_constraint, metadata))
        return base

    def _codec(self, annotation: Any) -> Codec:
        origin, arguments = get_origin(annotation), get_args(annotation)
        if is_qualifier(origin):
            return self.codec(arguments[0])
        if isinstance(annotation, Unreadable | str | ForwardRef):
            return _unreadable(annotation)
        if origin is Literal:
            return literal_codec(arguments)
        if origin in (Union, UnionType):
            # Remove duplicates, since `Annotated` lets a union contain the same type twice.
            members = list(map(self._without_metadata, arguments))
            return union_codec(
                [self.codec(each) for n, each in enumerate(members) if each not in members[:n]]
            )
        if not isinstance(annotation, Hashable):
            raise InvalidValue(f"a type is needed, such as list[str], not a {type(annotation).__name__}")
        annotation = unfrozen(_SAME.get(annotation, annotation))
        if annotation in JSON_SCALARS:
            return JSON_SCALARS[annotation]
        if annotation in (Any, object, Self, Parameter.empty) or isinstance(annotation, _VARIABLES):
            return ANY
        if isinstance(annotation, NewType):
            return self.codec(annotation.__supertype__)
        if annotation in self._begun:
            return self._begun[annotation]
        generic = origin or annotation
        if generic in _CONTAINERS:
            return self._container(_CONTAINERS[generic], arguments)
        if generic not in registered and is_alias(generic):
            return self._alias(annotation, generic, arguments)
        if isinstance(generic, type):
            return self._class(annotation, generic, arguments)
        raise _unsupported(annotation)

    def _container(self, container: type, arguments: tuple[Any, ...]) -> Codec:
        if container in (dict, frozendict):
            key, item = map(self.codec, arguments or (Any, Any))
            return dict_codec(container, JSON_SCALARS[str] if key is ANY else key, item)
        if container is tuple and arguments and arguments[-1] is not Ellipsis:
            return tuple_codec([self.codec(each) for each in arguments])
        return list_codec(container, self.codec(arguments[0]) if arguments else ANY)

    def _alias(self, annotation: Any, alias: Any, arguments: tuple[Any, ...]) -> Codec:
        """Return the codec for a type alias, which may be recursive, as `type Tree = list[Tree] | int` is."""
        try:
            meaning = alias.__value__
        except NameError:
            return _unreadable(alias.__name__)
        found: Codec
        begun = self._begun[annotation] = Codec(
            alias.__name__,
            JSON,
            lambda value: found.convert(value),
            lambda stored: found.restore(stored),
            lambda: found.schema(),
        )
        found = self.codec(with_arguments(alias, meaning, arguments) if arguments else meaning)
        begun.members, begun.part, begun.class_name = found.members, found.part, found.class_name
        return found

    def _class(self, annotation: Any, cls: Any, arguments: tuple[Any, ...]) -> Codec:
        name = _name(annotation)
        if cls in registered:
            return registered_codec(cls)
        if is_of_pydantic(cls):
            self.has_notes = True
            return pydantic_codec(annotation, name)
        if (scalar := scalar_codec(cls)) is not None:
            self.has_notes |= cls in (unfrozen(datetime), time)
            return scalar
        if not has_fields(cls):
            raise _unsupported(annotation)
        hints = fields_of_class(cls, arguments)
        fields = fields_of(cls, hints)
        # Register the codec before building those of the fields, since they may refer to the class itself.
        codec = self._begun[annotation] = class_codec(cls, name, fields)
        for key, field in fields.items():
            try:
                fields[key] = field._replace(codec=self.codec(hints.get(key, Any)))
            except InvalidValue as error:
                raise InvalidValue(f"{name}.{key}: {error}") from None
        return codec


class _PayloadBuilder(Builder):
    """Builds codecs whose schemas also record where a class accepts more than its usual schema allows.

    `parse_typed_input.payload_objection` uses these schemas to check event payloads.
    """

    def _class(self, annotation: Any, cls: Any, arguments: tuple[Any, ...]) -> Codec:
        codec = super()._class(annotation, cls, arguments)
        schema = codec.schema
        if cls in registered:
            return codec
        if is_of_pydantic(cls):
            codec.schema = lambda: schema() | {OUTLINE: outline_of(annotation)}
        elif dataclasses.is_dataclass(cls) and not all(field.init for field in dataclasses.fields(cls)):
            # The schema omits fields with `init=False`.
            codec.schema = lambda: schema() | {"additionalProperties": True}
        return codec


def forget_annotations() -> None:
    """Clear the cached codecs and forms, which is needed when the registered types change."""
    _cached.cache_clear()
    result_codecs.clear()


@lru_cache(1024)
def _cached(make: Callable[[Any], Any], annotation: Any) -> Any:
    return make(annotation)


def _build(annotation: Any) -> Codec:
    builder = Builder()
    codec = builder.codec(annotation)
    if builder.has_constraints:
        codec = copy(codec)  # All annotations share the codecs of scalars.
    codec.reads_notes, codec.has_tags = builder.has_notes, builder.has_tags
    codec.has_constraints, codec.has_unresolved = builder.has_constraints, builder.has_unresolved
    codec.needs_check = builder.has_classes or builder.has_tags or builder.has_constraints
    return codec


def _build_payload_form(annotation: Any) -> str | None:
    try:
        form = _PayloadBuilder().codec(annotation).schema()
        return encode(form, "the form of a payload") if form else None
    except Exception:  # noqa: BLE001 - the classes of the application make it
        return None


def _unreadable(annotation: Any) -> Codec:
    text = annotation.text if isinstance(annotation, Unreadable) else annotation
    advice = (
        f"Its annotation {text!r} cannot be resolved at run time: define or import the types that it names "
        "at module level, outside `if TYPE_CHECKING`. To avoid a slow or circular import, use `lazy import`."
    )
    codec = plain_codec(advice)
    codec.unresolved = advice
    return codec


def _unsupported(annotation: Any) -> InvalidValue:
    name = _name(annotation)
    advice = (
        "Use JSON values or a dataclass, or register the type with dura.register_type. For a step, you "
        "can also declare the actual type of the result with Step(..., returns=...), or store no result "
        "with Step(..., discard_result=True)."
    )
    if name in ("Context", "AsyncContext") and annotation.__module__.startswith("dura."):
        advice = (
            "dura passes each task its own context, and only as the first parameter. Put that parameter "
            "first, "
            f"and declare it as `dura.{name}`."
        )
    return InvalidValue(f"Values of type {name} cannot be stored. {advice}")


def _name(annotation: Any) -> str:
    """Name a type without its module, which depends on how the program was started."""
    arguments = get_args(annotation)
    plain = (
        getattr(get_origin(annotation) or annotation, "__name__", None) or str(annotation).rpartition(".")[2]
    )
    return f"{plain}[{', '.join(map(_name, arguments))}]" if arguments else plain
