"""Codecs for lists, tuples, sets, dicts and unions."""

import json
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import Enum, Flag
from typing import Any, NamedTuple

from dura.errors import InvalidValue, raised_by_dura
from dura.values.codecs.codec import (
    DICT,
    LIST,
    NOTHING,
    TEXT,
    Codec,
    Convert,
    Schema,
    WrongTypeError,
    in_part,
    in_tagged_union,
    is_new,
    skipped,
    unchanged,
    with_setting,
)
from dura.values.stored_json import without_notes


class Loaded(NamedTuple):
    """Stands in a JSON value for the part that a union would read, if its member has read it already."""

    value: Any


class AmbiguousError(WrongTypeError):
    """A new value does not name its class, and fits two members of a union. No outer union tries another member."""


def _each(as_is: frozenset[type], step: Convert) -> Callable[[list[Any]], list[Any]]:
    """Return a function that converts each item of a list."""

    def convert(values: list[Any]) -> list[Any]:
        if step is unchanged or as_is.issuperset(map(type, values)):
            return values
        done: list[Any] = []
        try:
            for item in values:
                done.append(item if type(item) in as_is else step(item))  # noqa: PERF401 - its length is the index
        except WrongTypeError as problem:
            problem.path.append(f"[{len(done)}]")
            raise
        return done

    return convert


def list_codec(cls: Any, item: Codec) -> Codec:
    """Return the codec for lists, tuples of any length, sets and frozensets."""
    wanted = f"{cls.__name__}[{item.wanted}{', ...' if cls is tuple else ''}]"
    dump_each, load_each = _each(item.as_is, item.convert), _each(item.as_is, item.restore)
    in_order = cls in (list, tuple)

    def dump_all(values: list[Any]) -> list[Any]:
        if item.convert_many is not None:
            with suppress(WrongTypeError):
                return item.convert_many(values)
        return dump_each(values)

    def convert(value: Any) -> list[Any]:
        if type(value) is not cls:
            raise WrongTypeError(value, wanted)
        items = dump_all(value if cls is list else list(value))
        return items if in_order else in_fixed_order(items)

    def restore(stored: Any) -> Any:
        if type(stored) is not list:
            raise WrongTypeError(stored, wanted)
        items = load_each(stored)
        if cls is list:
            return items
        return cls(items if in_order else [_hashable(each, item) for each in items])

    def schema() -> Schema:
        return {"type": "array", "items": item.schema(), **({} if in_order else {"uniqueItems": True})}

    return Codec(
        wanted,
        LIST,
        convert,
        restore,
        schema,
        plain=LIST if cls is list and item.restore is unchanged else NOTHING,
        keeps=cls is list and item.keeps,
        part=lambda _: item,
    )


def _hashable(value: Any, codec: Codec) -> Any:
    """Return a loaded member of a set or key of a dict. It may have lost its hash together with a frozendict."""
    try:
        hash(value)
    except TypeError:
        advice = "A `Mapping` in it is read as a dict, which has no hash. Declare that as a `frozendict`."
        raise WrongTypeError(value, f"a hashable {codec.wanted}", advice) from None
    return value


def in_fixed_order(items: list[Any]) -> list[Any]:
    """Sort the items of a set, so that equal sets are stored as the same text."""
    kinds = set(map(type, items))
    if kinds in ({int}, {float}):
        return sorted(items)
    return sorted(items, key=without_notes if kinds == {str} else lambda item: repr(without_notes(item)))


def tuple_codec(items: Sequence[Codec]) -> Codec:
    """Return the codec for tuples of a fixed length."""
    wanted = f"tuple[{', '.join(item.wanted for item in items) or '()'}]"

    def convert(value: Any) -> list[Any]:
        # `asyncio.gather` is declared to return a tuple, and returns a list.
        if type(value) not in (tuple, list) or len(value) != len(items):
            raise WrongTypeError(value, wanted)
        return [in_part(f"[{index}]", item.convert, value[index]) for index, item in enumerate(items)]

    def restore(stored: Any) -> tuple[Any, ...]:
        if type(stored) is not list or len(stored) != len(items):
            raise WrongTypeError(stored, wanted)
        return tuple([in_part(f"[{index}]", item.restore, stored[index]) for index, item in enumerate(items)])

    def schema() -> Schema:
        size = len(items)
        return {
            "type": "array",
            "prefixItems": [item.schema() for item in items],
            "minItems": size,
            "maxItems": size,
        }

    return Codec(wanted, LIST, convert, restore, schema, coerces=True, part=dict(enumerate(items)).get)


def dict_codec(cls: Any, key: Codec, item: Codec) -> Codec:
    """Return the codec for dicts or frozendicts. That for dicts also accepts a frozendict.

    A key whose JSON value is not a string is stored as JSON text, such as `"7"`.
    """
    wanted = f"{cls.__name__}[{key.wanted}, {item.wanted}]"
    as_is, str_keys, text_keys = item.as_is, key.as_is == TEXT, key.kinds == TEXT
    if not text_keys and str in key.kinds:
        raise InvalidValue(f"{wanted} cannot be stored: all keys must be of one type.")

    def dump_key(value: Any) -> str:
        stored = key.convert(value)
        return stored if text_keys else json.dumps(without_notes(stored))

    def load_key(stored: str) -> Any:
        if not text_keys:
            try:
                return _hashable(key.restore(json.loads(stored)), key)
            except raised_by_dura(ValueError):
                raise WrongTypeError(stored, key.wanted) from None
        return key.restore(stored)

    def each(convert_key: Convert, convert_item: Convert, values: Any) -> dict[Any, Any]:
        if type(values) is not dict:
            raise WrongTypeError(values, wanted)
        has_str_keys = str_keys and TEXT.issuperset(map(type, values))
        if has_str_keys and (convert_item is unchanged or as_is.issuperset(map(type, values.values()))):
            return values
        done: dict[Any, Any] = {}
        for name, value in values.items():
            converted = name if has_str_keys else in_part(" (a key)", convert_key, name)
            try:
                done[converted] = value if type(value) in as_is else convert_item(value)
            except WrongTypeError as problem:
                problem.path.append(f'["{name}"]')
                raise
        return done

    def convert(value: Any) -> dict[Any, Any]:
        if type(value) is not cls and type(value) is not frozendict:
            raise WrongTypeError(value, wanted)
        return each(dump_key, item.convert, value if type(value) is dict else dict(value))

    def restore(stored: Any) -> Any:
        items = each(load_key, item.restore, stored)
        return items if cls is dict else cls(items)

    return Codec(
        wanted,
        DICT,
        convert,
        restore,
        lambda: {"type": "object", "additionalProperties": item.schema()},
        plain=DICT if cls is dict and str_keys and item.restore is unchanged else NOTHING,
        keeps=cls is dict and str_keys and item.keeps,
        coerces=cls is dict,
        part=lambda _: item,
    )


def union_codec(members: Sequence[Codec]) -> Codec:
    """Return the codec for a union.

    The JSON value alone often identifies the member, as in `Order | None`. Where it does not, as in
    `str | date`, the value is tagged with the name of its type: `{"$date": "2026-01-31"}`. An untagged value,
    written by a person or by older code, is read as the first member that converts it back to exactly the
    same JSON value. If another member fits it equally well, a new value is refused (see `as_new`). Plain JSON
    types such as `str` and `dict` do not count for that, since they only take what no other member reads.
    """
    wanted = " | ".join(member.wanted for member in members)
    tagged = _alike(members)
    by_tag = {f"${member.wanted}": member for member in tagged}
    if len(by_tag) < len(tagged):
        raise InvalidValue(
            f"{wanted} cannot be stored: two of these types have the same name. Rename one of them."
        )
    untagged = [member for member in members if member not in tagged]
    exact_first = sorted(members, key=lambda member: member.coerces)
    # Try `date` before `str`, which accepts every string.
    in_order = sorted(members, key=lambda member: member.keeps)

    def convert(value: Any) -> Any:
        problems = []
        for member in exact_first if type(value) in (list, frozendict) else members:
            try:
                stored = member.convert(value)
            except WrongTypeError as problem:
                problems.append(problem)
            else:
                return {f"${member.wanted}": stored} if member in tagged else stored
        raise _nearest(problems, WrongTypeError(value, wanted))

    def convert_exactly(value: Any) -> Any:
        return (
            convert(value) if in_tagged_union.get() else with_setting(in_tagged_union, True, convert, value)
        )

    def restore(stored: Any) -> Any:
        if type(stored) is Loaded:
            return stored.value
        if type(stored) is dict and len(stored) == 1:
            (tag,) = stored
            if tag in by_tag:
                return by_tag[tag].restore(stored[tag])
        found, made, problems = [], [], []
        # Try first the members that produce this JSON type. A Decimal can be read from a number, but `float`
        # should win.
        untried = iter(sorted(in_order, key=lambda member: type(stored) not in member.kinds))
        for member in untried:
            try:
                # The value has no tag that names its class, so the classes' own checks must decide.
                value = (
                    with_setting(skipped, None, member.restore, stored) if tagged else member.restore(stored)
                )
                if tagged and _is_made_by_missing(value):
                    made.append(value)  # Such an enum accepts any value, so the other types come first.
                elif not tagged:
                    return value
                elif member.convert(value) == stored:
                    if is_new.get() and not member.keeps:
                        rivals = (other for other in untried if _is_rival(stored, value, other))
                        _refuse_rival(wanted, stored, member, rivals)
                    return value
                else:
                    found.append((member, value))
            except AmbiguousError:
                raise
            except WrongTypeError as problem:
                problems.append(problem)
        # No member reads the value as it is, so its only key may be a tag that a form has offered.
        if titled := _with_title(tagged, stored):
            return titled.restore(*stored.values())
        if found:
            member, value = found[0]
            if is_new.get():
                _refuse_rival(
                    wanted, stored, member, (other for other, each in found if not _is_same(value, each))
                )
            return value
        if made:
            return made[0]
        advice = next((each.advice for each in problems if each.advice), "")
        raise _nearest(problems, WrongTypeError(stored, wanted, advice))

    codec = Codec(
        wanted,
        frozenset().union(*(DICT if member in tagged else member.kinds for member in members)),
        convert_exactly if tagged else convert,
        restore,
        lambda: {"anyOf": [member.schema() for member in members]},
        plain=NOTHING.union(*(member.plain for member in untagged)),
        keeps=all(member.keeps for member in members),
    )
    codec.has_tags = bool(tagged)
    for member in members:
        codec.members |= member.members or {member.wanted: member}
    return codec


def _with_title(members: Sequence[Codec], stored: Any) -> Codec | None:
    """Return the codec for the members whose title is the tag of a JSON value, or None.

    A form knows a class only by the title of its schema. That is not the codec's name if the class is generic,
    or is a model with a `title`. A tag may also have other type arguments than the member has today.
    """
    if type(stored) is not dict or len(stored) != 1 or not (tag := next(iter(stored))).startswith("$"):
        return None
    found = []
    for member in members:
        with suppress(Exception):  # `schema()` fails for some types, and may have no title.
            if member.schema()["title"] in (tag[1:], tag[1:].partition("[")[0]):
                found.append(member)
    return union_codec(found) if len(found) > 1 else next(iter(found), None)


def _refuse_rival(wanted: str, stored: Any, chosen: Codec, rivals: Iterable[Codec]) -> None:
    for rival in rivals:
        raise AmbiguousError(
            stored,
            wanted,
            f"It fits both {chosen.wanted} and {rival.wanted}, so dura cannot tell which is meant. Name the "
            f'class, as in {{"${rival.wanted}": ...}}, or give each class a `Literal` field with a value of '
            "its own.",
        )


def _is_rival(stored: Any, chosen: Any, member: Codec) -> bool:
    """Return whether a member also reads all of a JSON value, and as something other than `chosen`."""
    if member.keeps:
        return False
    try:
        # A search for rivals in each nested union would double the work at each level.
        value = with_setting(is_new, False, with_setting, skipped, None, member.restore, stored)
        return (
            not _is_made_by_missing(value) and member.convert(value) == stored and not _is_same(chosen, value)
        )
    except Exception:  # noqa: BLE001 - a member that was not chosen must not make the read fail
        return False


def _is_same(value: Any, other: Any) -> bool:
    """Whether two members have read a value in the same way, as `list[int] | list[str]` reads `[]`."""
    return value is other or (type(value) is type(other) and repr(value) == repr(other))


def _alike(members: Sequence[Codec]) -> list[Codec]:
    """Return the members that cannot be told apart by their JSON values."""
    alike = [
        member
        for member in members
        for other in members
        if other is not member and member.kinds & other.kinds and not (member.keeps and other.keeps)
    ]
    # A tagged value is stored as a dict, so members that are stored as dicts need a tag too.
    return [member for member in members if member in alike or (alike and dict in member.kinds)]


def _is_made_by_missing(value: Any) -> bool:
    """Return whether the value is an enum member that the enum's `_missing_` method has made up."""
    return isinstance(value, Enum) and not isinstance(value, Flag) and value not in list(type(value))


def _nearest(problems: list[WrongTypeError], otherwise: WrongTypeError) -> WrongTypeError:
    """Return the error of the union member that was probably meant, which is the one that failed deepest.

    Return `otherwise` if no member got past the top level of the value.
    """
    deepest = max(problems, key=lambda problem: (len(problem.path), problem.is_from_code))
    return deepest if len(deepest.path) > 1 or deepest.is_from_code else otherwise
