"""Classes with fields: dataclasses, NamedTuple and TypedDict, and the types of pydantic."""

from __future__ import annotations

import dataclasses
import inspect
import json
import sys
from contextlib import suppress
from typing import Any, NamedTuple

from dura.errors import InvalidValue, shown
from dura.values.codecs import Codec, Convert, Schema, WrongTypeError
from dura.values.containers import DICT
from dura.values.plain import JSON


class Field(NamedTuple):
    """A field of a class, or a key of a TypedDict."""

    name: str
    codec: Codec
    required: bool
    default: Any = dataclasses.MISSING
    description: str | None = None


def fields_codec(cls: type, wanted: str, fields: list[Field]) -> Codec:
    """Return the codec for a dataclass or a NamedTuple.

    Between `dump` and `load`, the class may gain fields that have defaults, or lose fields. Both at once are refused: a renamed field
    would silently become its default.

    Args:
        cls: The class.
        wanted: Its name in messages.
        fields: The fields. They can be added later, before the first use, since a class may contain itself.
    """
    set_later: set[str] = set()
    runs_code = False
    if dataclasses.is_dataclass(cls):
        set_later = {field.name for field in dataclasses.fields(cls) if not field.init}
        runs_code = hasattr(cls, "__post_init__")
        _check_init(cls, wanted)

    def convert(value: Any) -> dict[str, Any]:
        if type(value) is not cls:
            raise WrongTypeError(value, wanted)
        done = dump_fields(value)
        # `__post_init__` runs again when the value is loaded, and may reject its own result.
        if runs_code and dump_fields(restore(json.loads(json.dumps(done)))) != done:
            raise WrongTypeError(value, f"{wanted} with a __post_init__ that can run twice")
        return done

    def dump_fields(value: Any) -> dict[str, Any]:
        done = {}
        for name, codec, *_ in fields:
            item = getattr(value, name)
            done[name] = item if type(item) in codec.as_is else _in_field(name, codec.convert, item)
        return done

    def restore(stored: Any) -> Any:
        if type(stored) is not dict:
            raise WrongTypeError(stored, wanted)
        values = {}
        for name, codec, required, *_ in fields:
            if name in stored:
                item = stored[name]
                values[name] = item if type(item) in codec.as_is else _in_field(name, codec.restore, item)
            elif required:
                raise WrongTypeError(stored, f"{wanted}, which needs {name!r}")
        if len(values) < len(stored) and len(values) < len(fields):
            gained = ", ".join(field.name for field in fields if field.name not in values)
            lost = ", ".join(sorted(stored.keys() - values.keys()))
            raise WrongTypeError(stored, f"{wanted}, which now has {gained} and no longer {lost}")
        return make(values)

    def make(values: dict[str, Any]) -> Any:
        arguments = (
            {name: item for name, item in values.items() if name not in set_later} if set_later else values
        )
        if not runs_code:
            made = cls(**arguments)
        else:
            try:
                made = cls(**arguments)
            except Exception as error:
                raise WrongTypeError(
                    values, f"{wanted}, whose __post_init__ raised {shown(error)}"
                ) from error
        if runs_code or set_later:
            for name, item in values.items():
                object.__setattr__(made, name, item)  # It may be frozen.
        return made

    def schema() -> Schema:
        asked = [field for field in fields if field.name not in set_later]
        return {**_object_schema(cls, asked), "additionalProperties": False}

    return Codec(wanted, DICT, convert, restore, schema)


def _object_schema(cls: type, fields: list[Field]) -> Schema:
    properties = {}
    for field in fields:
        properties[field.name] = schema = field.codec.schema().copy()
        if field.description:
            schema["description"] = field.description
        if field.default is not dataclasses.MISSING:
            with suppress(WrongTypeError):  # `x: int = None`
                schema["default"] = field.codec.convert(field.default)
    found: Schema = {"type": "object", "title": cls.__name__, "properties": properties}
    found["required"] = [field.name for field in fields if field.required]
    text = vars(cls).get("__doc__")
    if text and not text.startswith(
        f"{cls.__name__}("
    ):  # The generated docstring of a dataclass that has none.
        found["description"] = inspect.cleandoc(text)
    return found


def _in_field(name: str, step: Convert, value: Any) -> Any:
    try:
        return step(value)
    except WrongTypeError as problem:
        problem.path.append(f".{name}")
        raise


def _check_init(cls: type, wanted: str) -> None:
    """Check that a dataclass can be made from its fields."""
    names = [field.name for field in dataclasses.fields(cls) if field.init]
    try:
        inspect.signature(cls).bind(**dict.fromkeys(names))
    except TypeError as error:
        raise InvalidValue(
            f"Values of type {wanted} cannot be stored, since it cannot be made from its fields: {error}. Give every "
            "InitVar a default, or store another type."
        ) from None


def typed_dict_codec(cls: type, wanted: str, fields: list[Field], others: Codec) -> Codec:
    """Return the codec for a TypedDict. Keys that it does not name are kept if `others` takes their values."""

    def convert(value: Any) -> dict[str, Any]:
        return each(value, dumping=True)

    def restore(stored: Any) -> dict[str, Any]:
        return each(stored, dumping=False)

    def each(values: Any, *, dumping: bool) -> dict[str, Any]:
        if type(values) is not dict:
            raise WrongTypeError(values, wanted)
        codecs = {field.name: field.codec for field in fields}
        for name, _, required, *_ in fields:
            if required and name not in values:
                raise WrongTypeError(values, f"{wanted}, which needs {name!r}")
        done = {}
        for name, item in values.items():
            if type(name) is not str:
                raise WrongTypeError(name, "a str", part=" (a key)")
            codec = codecs.get(name, others)
            try:
                done[name] = codec.convert(item) if dumping else codec.restore(item)
            except WrongTypeError as problem:
                problem.path.append(f'["{name}"]')
                raise
        return done

    return Codec(wanted, DICT, convert, restore, lambda: _object_schema(cls, fields))


def is_of_pydantic(annotation: Any) -> bool:
    """Whether an annotation is a model, a dataclass or another type of pydantic. Only then is pydantic used."""
    return "pydantic" in sys.modules and (
        hasattr(annotation, "__get_pydantic_core_schema__") or "__pydantic_core_schema__" in vars(annotation)
    )


def pydantic_codec(cls: Any, wanted: str) -> Codec:
    """Return the codec for a type of pydantic.

    Its JSON may lack something, for example a secret or an excluded field, so each value is read back when it is stored.
    """
    from pydantic import BaseModel, RootModel, TypeAdapter
    from pydantic.json_schema import GenerateJsonSchema

    adapter = TypeAdapter(cls)

    def convert(value: Any) -> Any:
        try:
            stored = adapter.dump_python(value, mode="json", by_alias=True, round_trip=True, warnings=False)
            back = restore(stored)
        except WrongTypeError:
            raise WrongTypeError(value, wanted) from None
        except Exception as error:
            raise WrongTypeError(
                value, f"{wanted} that pydantic can write as JSON ({shown(error)})"
            ) from error
        if type(back) is not type(value) or back != value:
            raise WrongTypeError(value, f"{wanted} that comes back equal from the JSON that pydantic makes")
        return stored

    def restore(stored: Any) -> Any:
        try:
            return adapter.validate_json(json.dumps(stored, allow_nan=False))
        except Exception as error:
            raise WrongTypeError(stored, f"{wanted} ({shown(error)})") from error

    def schema() -> Schema:
        return adapter.json_schema(schema_generator=Generator)

    class Generator(GenerateJsonSchema):
        def enum_schema(self, schema: Any) -> Schema:
            """Add the names of the members."""
            names = [member.name for member in schema["members"]]
            return {**super().enum_schema(schema), "x-enum-varnames": names}

        def decimal_schema(self, schema: Any) -> Schema:
            """Say that text must be a number, which pydantic leaves out."""
            parts = super().decimal_schema(schema).get("anyOf", [])
            number: Schema = next((part for part in parts if part.get("type") == "number"), {})
            places = schema.get("decimal_places")
            step = {"multipleOf": float(f"1e-{places}")} if places is not None else {}
            return {**step, **number, "type": ["string", "number"], "format": "decimal"}

    is_dict = isinstance(cls, type) and issubclass(cls, BaseModel) and not issubclass(cls, RootModel)
    return Codec(wanted, DICT if is_dict else JSON, convert, restore, schema)
