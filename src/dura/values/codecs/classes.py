"""Codecs for classes with fields: dataclasses, NamedTuple and TypedDict.

`__post_init__` runs whenever a dataclass is read, because programs rely on it for checks and for derived
attributes. If it raises for a value that it has accepted before, for example because a file is gone, `reread`
makes the instance from its stored fields alone, as `pickle` does.

If the error is an `OSError`, and the class's slots allow no attributes other than its fields, that instance is
complete, and the task continues with it. In any other case, the task replays its finished steps and spawns,
but starts no new ones until a deploy accepts the stored value. An error from a pydantic validator, or from a
`decode` function of `register_type`, is never ignored.
"""

import dataclasses
import inspect
import json
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import MISSING
from functools import partial
from types import MemberDescriptorType
from typing import Any, Final, NamedTuple, get_origin

from dura.errors import InvalidValue, Unfit, shown
from dura.values.codecs.annotations import signature_of
from dura.values.codecs.codec import ANY, DICT, Codec, Schema, WrongTypeError, in_part, skipped, with_setting
from dura.values.stored_json import without_notes

_is_checking: Final = ContextVar("dura_is_checking", default=False)
"""Whether a round-trip check of a value is in progress.

Nested values then skip their own check, which would double the work at each level.
"""

_described: Final[ContextVar[tuple[object, ...]]] = ContextVar("dura_described", default=())
"""The classes whose schemas are being built, with the ids of their fields' codecs. Used to detect recursion."""


_reread_classes: Final[set[type]] = set()
"""The classes of which a replay has received instances that may lack attributes, as `__post_init__` failed.

The replay must still be able to pass these instances to the spawns that it repeats.
"""


class Field(NamedTuple):
    """A field of a class, or a key of a TypedDict."""

    required: bool
    default: Any = MISSING
    description: str | None = None
    codec: Codec = ANY


class Skipped(NamedTuple):
    """Describes an instance that was made without running its `__init__` or `__post_init__`."""

    cls: type
    method: str
    problem: Exception
    """The error that describes the failure. Its `__cause__` is the exception that the method raised."""
    has_all_fields: bool

    def is_complete(self) -> bool:
        """Whether the instance has all its attributes, and its code failed only with an `OSError`."""
        return (
            isinstance(self.problem.__cause__, OSError)
            and self.has_all_fields
            and _holds_only_fields(self.cls)
        )


def has_fields(cls: type) -> bool:
    """Whether a class is a dataclass, a NamedTuple or a TypedDict."""
    return (
        dataclasses.is_dataclass(cls)
        or (issubclass(cls, tuple) and hasattr(cls, "_fields"))
        or _is_typed_dict(cls)
    )


def class_codec(cls: type, wanted: str, fields: dict[str, Field]) -> Codec:
    """Return the codec for a class that `has_fields`.

    Args:
        cls: The class.
        wanted: The class's name in error messages.
        fields: The result of `fields_of`. The caller sets the fields' codecs afterwards, since a class may
            contain itself.
    """
    return (_typed_dict_codec if _is_typed_dict(cls) else _instance_codec)(cls, wanted, fields)


def fields_of(cls: Any, hints: dict[str, Any]) -> dict[str, Field]:
    """Describe the fields of a class that has these annotations. Their codecs are still `ANY`."""
    if dataclasses.is_dataclass(cls):
        return {
            each.name: Field(
                each.init and each.default is each.default_factory is MISSING,
                each.default,
                each.metadata.get("description"),
            )
            for each in dataclasses.fields(cls)
        }
    if issubclass(cls, tuple):
        defaults = cls._field_defaults
        return {name: Field(name not in defaults, defaults.get(name, MISSING)) for name in cls._fields}
    # `__required_keys__` misses `Required` and `NotRequired` in string annotations.
    said = {name: str(get_origin(hint)).rpartition(".")[2] for name, hint in hints.items()}
    return {
        name: Field(word == "Required" or (word != "NotRequired" and name in cls.__required_keys__))
        for name, word in said.items()
    }


def reread[R](
    load: Callable[..., R],
    /,
    *args: Any,
    refusal: Unfit | None = None,
    accept: Callable[[Unfit], None] | None = None,
) -> R:
    """Load a stored value, skipping any `__init__` or `__post_init__` that accepted it earlier but now raises.

    Args:
        load: The function that loads the value.
        args: The arguments of `load`.
        refusal: The error that `load` raised, if the caller has tried it already.
        accept: If given, instances that may lack attributes are allowed, and this function is called with the
            error if there are any.

    Raises:
        Unfit: The value does not fit its type, or it may lack attributes and `accept` is None.
    """
    try:
        if refusal is not None:
            raise refusal
        return load(*args)
    except Unfit as error:
        found: list[Skipped] = []
        value = with_setting(skipped, found, load, *args)
        if lacking := [each for each in found if not each.is_complete()]:
            error.args = (
                f"{error} {lacking[0].cls.__name__}.{lacking[0].method} runs whenever the value is read "
                "from the store. Move checks that depend on files, the time or other systems to the code "
                "that creates the value.",
            )
            if accept is None:
                raise
            _reread_classes.update(each.cls for each in lacking)
            accept(error)
        return value


def _is_typed_dict(cls: type) -> bool:
    return issubclass(cls, dict) and hasattr(cls, "__total__")


def _instance_codec(cls: type, wanted: str, fields: dict[str, Field]) -> Codec:
    """Return the codec for a dataclass or a NamedTuple.

    Between `dump` and `load`, the class may gain fields that have defaults, or lose fields. A stored value is
    rejected if both have happened, because a renamed field would silently get its default.
    """
    set_later: set[str] = set()
    code = _own_code(cls)
    runs_code, is_tuple = code is not None, issubclass(cls, tuple)
    if dataclasses.is_dataclass(cls):
        set_later = {field.name for field in dataclasses.fields(cls) if not field.init}
        _check_init(cls, wanted)

    def convert(value: Any) -> dict[str, Any]:
        if type(value) is not cls:
            raise WrongTypeError(value, wanted)
        done = dump_fields(value)
        # The class's code runs again when the value is loaded, and may reject its own result.
        if runs_code and not _is_checking.get() and with_setting(_is_checking, True, once_more, done) != done:
            raise WrongTypeError(
                value,
                f"{wanted} whose {code} gives the same result when it runs again",
                f"dura runs {code} again when it loads the value, so a second run must leave the "
                "fields unchanged.",
            )
        return done

    def once_more(stored: dict[str, Any]) -> dict[str, Any]:
        found: list[Skipped] = []
        again = with_setting(skipped, found, restore, json.loads(json.dumps(stored)))
        for each in found:
            if not isinstance(each.problem.__cause__, OSError) and each.cls not in _reread_classes:
                raise each.problem
        return dump_fields(again)

    def dump_fields(value: Any) -> dict[str, Any]:
        done = {}
        for name, field in fields.items():
            item, codec = getattr(value, name), field.codec
            done[name] = item if type(item) in codec.as_is else in_part(f".{name}", codec.convert, item)
        return done

    def restore(stored: Any) -> Any:
        if type(stored) is not dict:
            raise WrongTypeError(stored, wanted)
        values = {}
        for name, field in fields.items():
            if name in stored:
                item, codec = stored[name], field.codec
                values[name] = item if type(item) in codec.as_is else in_part(f".{name}", codec.restore, item)
            elif field.required:
                raise WrongTypeError(stored, f"{wanted}, which needs {name!r}")
        if len(values) < len(stored) and len(values) < len(fields):
            gained = ", ".join(name for name in fields if name not in values)
            lost = ", ".join(sorted(stored.keys() - values.keys()))
            raise WrongTypeError(
                stored, f"{wanted}, which has gained the fields {gained} and lost the fields {lost}"
            )
        return make(values)

    def make(values: dict[str, Any]) -> Any:
        arguments = (
            {name: item for name, item in values.items() if name not in set_later} if set_later else values
        )
        try:
            made = cls(**arguments)
        except Exception as error:
            if code is None or isinstance(error, RecursionError):
                raise
            problem = WrongTypeError(values, f"{wanted}, whose {code} raised {shown(error)}")
            problem.__cause__, problem.is_from_code = error, True
            if is_tuple or (found := skipped.get()) is None:
                raise problem from error
            made = without_code(problem)
            found.append(Skipped(cls, code, problem, len(values) == len(fields)))
        if (runs_code or set_later) and not is_tuple:
            for name, item in values.items():
                object.__setattr__(made, name, item)  # The dataclass may be frozen.
        return made

    def without_code(problem: WrongTypeError) -> Any:
        try:
            made: Any = object.__new__(cls)
        except TypeError:  # The class derives from a built-in class.
            raise problem from problem.__cause__
        for name, field in fields.items():
            if field.default is not MISSING:
                object.__setattr__(made, name, field.default)
        return made

    def schema() -> Schema:
        asked = {name: field for name, field in fields.items() if name not in set_later}
        return {**_object_schema(cls, asked), "additionalProperties": False}

    return Codec(
        wanted, DICT, convert, restore, schema, class_name=wanted, part=partial(_codec_of_field, fields)
    )


def _typed_dict_codec(cls: type, wanted: str, fields: dict[str, Field]) -> Codec:
    """Return the codec for a TypedDict. The values of undeclared keys must be plain JSON."""

    def each(values: Any, *, dumping: bool) -> dict[str, Any]:
        if type(values) not in (dict, frozendict):
            raise WrongTypeError(values, wanted)
        for name, field in fields.items():
            if field.required and name not in values:
                raise WrongTypeError(values, f"{wanted}, which needs {name!r}")
        done = {}
        for name, item in values.items():
            if type(name) is not str:
                raise WrongTypeError(name, "a str", part=" (a key)")
            codec = fields[name].codec if name in fields else ANY
            done[name] = in_part(f'["{name}"]', codec.convert if dumping else codec.restore, item)
        return done

    return Codec(
        wanted,
        DICT,
        lambda value: each(value, dumping=True),
        lambda stored: each(stored, dumping=False),
        lambda: _object_schema(cls, fields),
        part=partial(_codec_of_field, fields),
    )


def _codec_of_field(fields: dict[str, Field], name: str) -> Codec | None:
    return fields[name].codec if name in fields else None


def _own_code(cls: Any) -> str | None:
    """Return the name of the class's hand-written constructor method, such as `__post_init__`, or None."""
    if hasattr(cls, "__post_init__"):
        return "__post_init__"
    if issubclass(cls, tuple):
        maker = next(base for base in cls.__mro__ if "__new__" in vars(base))
        return None if "_fields" in vars(maker) else "__new__"
    code = getattr(cls.__init__, "__code__", None)
    # `dataclass` compiles the methods that it generates inside `__create_fn__`.
    return None if code is None or code.co_qualname.startswith("__create_fn__") else "__init__"


def _check_init(cls: type, wanted: str) -> None:
    """Check that a dataclass can be made from its fields."""
    names = [field.name for field in dataclasses.fields(cls) if field.init]
    try:
        signature_of(cls).bind(**dict.fromkeys(names))
    except TypeError as error:
        raise InvalidValue(
            f"Values of type {wanted} cannot be stored, because the class cannot be rebuilt from its "
            f"fields: {error}. Give every InitVar a default, or store another type."
        ) from None


def _object_schema(cls: type, fields: dict[str, Field]) -> Schema:
    """Return the JSON Schema of a class with these fields.

    If the class contains itself, raise RecursionError at once. Reaching Python's own recursion limit would
    also break any finalizer that runs at that depth.
    """
    key = (cls, *(id(field.codec) for field in fields.values()))
    if key in _described.get():
        raise RecursionError(f"{cls.__name__} contains itself")
    properties = {}
    for name, field in fields.items():
        schema = with_setting(_described, (*_described.get(), key), field.codec.schema).copy()
        if field.description:
            schema["description"] = field.description
        if field.default is not MISSING:
            with suppress(WrongTypeError):  # Omit a default that does not fit, as in `x: int = None`.
                schema["default"] = without_notes(field.codec.convert(field.default))
        properties[name] = schema
    required = [name for name, field in fields.items() if field.required]
    found: Schema = {"type": "object", "title": cls.__name__, "properties": properties, "required": required}
    text = vars(cls).get("__doc__")
    # Skip the docstring that `dataclass` generates, which is the signature or, since Python 3.15, a
    # descriptor.
    if isinstance(text, str) and text and not text.startswith(f"{cls.__name__}("):
        found["description"] = inspect.cleandoc(text)
    return found


def _holds_only_fields(cls: type) -> bool:
    """Whether the instances of a dataclass have no place for other attributes than its fields."""
    places = {
        name
        for base in cls.__mro__
        for name, attribute in vars(base).items()
        if name == "__dict__" or isinstance(attribute, MemberDescriptorType)
    }
    return places <= {field.name for field in dataclasses.fields(cls)}
