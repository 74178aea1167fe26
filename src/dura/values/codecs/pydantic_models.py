"""The codec for pydantic's models and its other types.

If pydantic's own JSON lacks information, such as which fields were set, it is added under the reserved key
`$dura`, as in `{"name": "Ada", "email": null, "$dura": {"set": ["name"]}}`.

A model must be read back unchanged, apart from three small differences:

- An instance of a subclass of a date or time class, `UUID` or `Path` comes back as the field's declared class.
- A time with a fixed offset comes back with pydantic's `TzInfo`.
- A model that is a key of a plain `dict` comes back with all its fields marked as set.

A step or a task may also return two kinds of model that are refused as a task's arguments:

- An instance of a generic model that was created without type arguments, such as `Page(...)` where
  `Page[Item]` is declared. It is read back as the declared class.
- A response that OpenAI's SDK returned although it fails validation, for example because of an unknown
  `service_tier`. It may be inside a container or a dataclass, but not inside the application's own model.
"""

import json
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Any, Final

from dura.base.clock import unfrozen
from dura.errors import shown
from dura.values.codecs.codec import DICT, JSON, Codec, Schema, WrongTypeError, is_lenient
from dura.values.codecs.numpy_scalars import native
from dura.values.codecs.pydantic_columns import ColumnComparison
from dura.values.codecs.pydantic_round_trip import Comparison, LostError, corrected, counts_as, origin_of
from dura.values.stored_json import Note, ascii_json, split_note, with_note

_SPELLINGS: Final = (
    {"by_alias": True},
    {"by_alias": True, "exclude_unset": True},  # For invalid defaults, as in `name: str = None`.
    {"by_alias": False},  # For aliases that the model writes and does not read.
)
"""The serializer options to try, in order. The first options with which a value survives a round trip are used."""

_UNCHECKED: Final = "unchecked"
"""The key in a value's note that marks an API client's reply which fails its own validation."""

_MAX_BATCH_ITEMS: Final = 200
"""How many items of a list are compared together. Their copies are in memory at the same time."""


def pydantic_codec(cls: Any, wanted: str) -> Codec:
    """Return the codec for a pydantic type.

    pydantic's JSON can lose information, so the codec reads each value back before storing it. Anything that
    is missing, such as which fields were set, is stored in a note beside the value. Secrets, excluded fields
    and private attributes are never stored, so a value that needs them is rejected.
    """
    from pydantic import BaseModel, RootModel, TypeAdapter

    adapter, is_reply = TypeAdapter(cls), _is_of_sdk(cls)

    def convert(value: Any) -> Any:
        problems = []
        for spelling in _SPELLINGS:
            try:
                return written(value, spelling)
            except WrongTypeError as problem:
                problems.append(problem)
        if is_reply and is_lenient.get() and counts_as(type(value), cls):
            with suppress(WrongTypeError):
                return written(value, _SPELLINGS[1], unchecked=True)
        if type(value) is not cls and type(value) is origin_of(cls):
            problems[0].advice = f"Create the value with its type arguments: `{wanted}(...)`."
        raise problems[0]

    def convert_many(values: list[Any]) -> list[Any]:
        batches = batched(values, _MAX_BATCH_ITEMS, strict=False)
        return [stored for batch in batches for stored in written_together(list(batch))]

    def written_together(values: list[Any]) -> list[Any]:
        """Do what `written` does with the first spelling, but compare all values at once."""
        if any(type(value) is not cls for value in values):
            raise WrongTypeError(values, wanted)
        stored = [write(value, _SPELLINGS[0]) for value in values]
        backs = [read(each, unchecked=False) for each in stored]
        comparison = ColumnComparison()
        with suppress(LostError):
            notes = comparison.notes(values, backs)
            for place, note in notes.items():
                backs[place] = corrected(backs[place], note)
                stored[place] = with_note(stored[place], note)
            if (
                all(type(back) is cls for back in backs)
                and not (notes and comparison.notes(values, backs))
                and not (comparison.has_opaque_parts and backs != values)
            ):
                return stored
        raise WrongTypeError(values, wanted)

    def written(value: Any, spelling: dict[str, Any], *, unchecked: bool = False) -> Any:
        stored = write(value, spelling)
        try:
            back = read(stored, unchecked=unchecked)
        except WrongTypeError as problem:
            why = f" whose JSON passes its own validation ({_why(problem.__cause__)})"
            raise WrongTypeError(value, wanted + why if type(value) is cls else wanted) from problem
        if not counts_as(unfrozen(type(value)), unfrozen(type(back))):
            raise _lost(value, wanted, "")
        comparison = Comparison()
        compare = partial(_note_by_columns, comparison) if spelling is _SPELLINGS[0] else comparison.note
        try:
            note = compare(value, back)
            back = corrected(back, note)
            is_same = not note or not compare(value, back)
        except LostError as lost:
            raise _lost(value, wanted, "".join(reversed(lost.path)), lost.advice) from None
        if (
            not is_same
            or (comparison.has_opaque_parts and back != value)
            or (comparison.has_made_defaults and spelling is not _SPELLINGS[0])
        ):
            raise _lost(value, wanted, "")
        return with_note(stored, note | {_UNCHECKED: True} if unchecked else note)

    def write(value: Any, spelling: dict[str, Any]) -> Any:
        try:
            return adapter.serializer.to_python(
                value, mode="json", round_trip=True, warnings=False, fallback=_known, **spelling
            )
        except Exception as error:
            raise WrongTypeError(
                value, f"{wanted} that pydantic can write as JSON ({shown(error)})"
            ) from error

    def read(stored: Any, *, unchecked: bool) -> Any:
        try:
            text = ascii_json(stored)
            if unchecked:
                return cls.model_construct(**json.loads(text))
            return adapter.validator.validate_json(text)
        except RecursionError:
            raise
        except Exception as error:
            raise WrongTypeError(stored, f"{wanted} ({_why(error)})") from error

    def restore(stored: Any) -> Any:
        stored, note = split_note(stored)
        unchecked = is_reply and is_lenient.get() and bool(note.get(_UNCHECKED))
        return corrected(read(stored, unchecked=unchecked), note)

    is_dict = isinstance(cls, type) and issubclass(cls, BaseModel) and not issubclass(cls, RootModel)
    name = wanted if hasattr(cls, "__pydantic_fields__") or hasattr(cls, "model_fields") else None
    codec = Codec(
        wanted, DICT if is_dict else JSON, convert, restore, lambda: _schema(adapter), class_name=name
    )
    codec.convert_many = convert_many
    return codec


def outline_of(cls: Any) -> Schema:
    """Return a loose JSON Schema that allows every input which the pydantic type could accept.

    The type's own schema is too strict for that, since pydantic coerces values, reads aliases, and lets
    validators change the input. A model without such a validator is at least known to need an object with
    certain fields.
    """
    from pydantic import TypeAdapter

    model: Any = TypeAdapter(cls).core_schema
    while model["type"] in ("definitions", "function-after"):
        model = model["schema"]
    if model["type"] != "model" or model.get("custom_init") or model["schema"]["type"] != "model-fields":
        return {}
    fields = {
        name: each["schema"]["type"]
        for name, each in model["schema"]["fields"].items()
        if "validation_alias" not in each
    }
    scalar = {"anyOf": [{"type": "number"}, {"type": "string"}]}
    return {
        "type": "object",
        "required": [name for name, kind in fields.items() if kind != "default"],
        "properties": {
            name: scalar for name, kind in fields.items() if kind in ("bool", "int", "float", "str")
        },
    }


def _note_by_columns(comparison: Comparison, value: Any, back: Any) -> Note:
    """Return `comparison.note(value, back)`, but faster if the value contains long lists."""
    by_columns = ColumnComparison()
    try:
        notes = by_columns.notes([value], [back])
    except LostError:
        return comparison.note(value, back)
    comparison.has_opaque_parts |= by_columns.has_opaque_parts
    return notes.get(0, {})


def _is_of_sdk(cls: Any) -> bool:
    """Return whether a class is a pydantic model of an API client, such as those of OpenAI and Anthropic.

    These clients build replies with their own `model_construct` and do not validate them, so that servers can
    add new values.
    """
    makers = [each for each in getattr(cls, "__mro__", ()) if "model_construct" in vars(each)]
    return bool(makers) and not makers[0].__module__.startswith("pydantic.") and hasattr(cls, "to_dict")


def _why(error: BaseException | None) -> str:
    """Return the first reason why a validation failed, with the field's name but without its value."""
    from pydantic import ValidationError

    if not isinstance(error, ValidationError):
        return shown(error)
    first = error.errors()[0]
    return f"{'.'.join(map(str, first['loc']))}: {first['msg']:.200}".removeprefix(": ")


def _known(value: Any) -> Any:
    """Convert a value that pydantic cannot serialize, such as a numpy scalar, to a built-in type."""
    if (made := native(value)) is value:
        raise TypeError(f"pydantic cannot serialize {type(value).__name__}")
    return made


def _lost(value: Any, wanted: str, path: str, advice: str = "") -> WrongTypeError:
    why = advice or (
        "Secrets, excluded fields and private attributes are not stored, and other fields come back as the "
        "type that they declare."
    )
    if not advice and hasattr(type(value), "__table__"):
        why = (
            "SQLModel does not convert the columns of a table back from JSON. Pass the row's id, and load "
            "the row where it is used."
        )
    return WrongTypeError(
        value,
        f"{wanted} that is unchanged after pydantic writes it as JSON and reads it back",
        path and f"{wanted}{path} would change. {why}",
    )


def _schema(adapter: Any) -> Schema:
    from pydantic.json_schema import GenerateJsonSchema

    class Generator(GenerateJsonSchema):
        def enum_schema(self, schema: Any) -> Schema:
            """Return pydantic's schema for an enum, with the names of the members added."""
            names = [member.name for member in schema["members"]]
            return {**super().enum_schema(schema), "x-enum-varnames": names}

        def decimal_schema(self, schema: Any) -> Schema:
            """Return a schema for a Decimal which, unlike pydantic's, requires a string to be a number."""
            parts = super().decimal_schema(schema).get("anyOf", [])
            number: Schema = next((part for part in parts if part.get("type") == "number"), {})
            places = schema.get("decimal_places")
            step = {"multipleOf": float(f"1e-{places}")} if places is not None else {}
            return {**step, **number, "type": ["string", "number"], "format": "decimal"}

    schema: Schema = adapter.json_schema(schema_generator=Generator)
    return schema
