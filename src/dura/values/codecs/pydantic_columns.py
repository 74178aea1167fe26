"""Compares many pydantic models with their reloaded copies at once, a field at a time.

Comparing a model field by field in Python takes many times as long as pydantic needs to write and read it. A
"column" holds the same field of many models, or the items of many lists, so that one call of `==` compares
them all. The notes are those of `pydantic_round_trip.Comparison`, which handles every unusual value.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import chain
from math import copysign
from operator import attrgetter, is_, itemgetter
from types import NoneType
from typing import Any, Final
from uuid import UUID

from dura.values.codecs.codec import TEXT
from dura.values.codecs.pydantic_round_trip import Comparison, LostError, is_model
from dura.values.codecs.scalars import write_datetime
from dura.values.stored_json import Note

type Notes = dict[int, Note]
"""The notes of the values in a column that need one, by position."""

_EXACT: Final = frozenset({str, int, bool, NoneType, bytes, date, timedelta, UUID})
"""The types whose equal values do not differ in any way."""

_DETAILS: Final[dict[type, Callable[[Any], object]]] = {
    float: partial(copysign, 1),
    Decimal: str,
    datetime: write_datetime,
}
"""For each of these types, a function that returns what `==` ignores, such as the sign of a zero."""

_fields_set: Final = attrgetter("__pydantic_fields_set__")
_undeclared: Final = attrgetter("__pydantic_extra__", "__pydantic_private__")


class ColumnComparison(Comparison):
    """Compares a column of values with the copies that were read back from their JSON.

    It does not set `has_made_defaults`, so it must not be used for JSON that leaves out unset fields.
    """

    def __init__(self) -> None:
        super().__init__()
        self._enclosing: set[int] = set()
        """The ids of the values whose parts are being compared."""

    def notes(self, values: list[Any], backs: list[Any]) -> Notes:
        """Return the corrections that turn each of `backs` into the value at the same position.

        Raises:
            LostError: A value would change, or refers to a value that encloses it. The error has no path. Use a
                plain `Comparison` to find out which is the case.
        """
        if all(map(is_, values, backs)):
            return {}
        kinds = list(map(type, values))
        if kinds != list(map(type, backs)) or len(set(kinds)) > 1:
            return self._by_type(values, backs)
        kind = kinds[0]
        if kind in _EXACT and values == backs:
            return {}
        if (detail := _DETAILS.get(kind)) and values == backs and _agree(detail, values, backs):
            return {}
        if kind in (list, tuple) and _agree(len, values, backs):
            return self._inside(self._of_lists, values, backs)
        if kind is dict and _have_same_text_keys(values, backs):
            return self._inside(self._of_dicts, values, backs)
        if is_model(values[0]) and _have_only_declared_fields(values + backs):
            return self._inside(self._of_models, values, backs)
        return self._one_by_one(values, backs)

    def note(self, value: Any, back: Any) -> Note:
        if id(value) in self._enclosing:
            raise LostError
        return super().note(value, back)

    def _by_type(self, values: list[Any], backs: list[Any]) -> Notes:
        """Split a column of several types, and compare each part."""
        groups: dict[tuple[type, type], list[int]] = defaultdict(list)
        for place, kinds in enumerate(zip(map(type, values), map(type, backs), strict=True)):
            groups[kinds].append(place)
        notes: Notes = {}
        for (kind, kind_of_back), places in groups.items():
            compare = self.notes if kind is kind_of_back else self._one_by_one
            found = compare([values[place] for place in places], [backs[place] for place in places])
            notes |= {places[index]: note for index, note in found.items()}
        return notes

    def _inside(
        self, compare: Callable[[list[Any], list[Any]], Notes], values: list[Any], backs: list[Any]
    ) -> Notes:
        """Call a method that compares the parts of the values, unless a value is a part of itself."""
        ids = set(map(id, values))
        if not ids.isdisjoint(self._enclosing):
            raise LostError
        self._enclosing |= ids
        notes = compare(values, backs)
        self._enclosing -= ids
        return notes

    def _of_lists(self, values: list[Any], backs: list[Any]) -> Notes:
        found = self.notes([*chain.from_iterable(values)], [*chain.from_iterable(backs)])
        return _by_owner(found, (range(len(each)) for each in values))

    def _of_dicts(self, values: list[Any], backs: list[Any]) -> Notes:
        items, loaded = ([*chain.from_iterable(map(dict.values, each))] for each in (values, backs))
        return _by_owner(self.notes(items, loaded), values)

    def _of_models(self, values: list[Any], backs: list[Any]) -> Notes:
        own_sets, loaded_sets = list(map(_fields_set, values)), list(map(_fields_set, backs))
        notes: Notes = {
            place: {"set": sorted(own)} for place, own in enumerate(own_sets) if own != loaded_sets[place]
        }
        fields, loaded = list(map(vars, values)), list(map(vars, backs))
        for name in type(values[0]).model_fields:
            try:
                columns = list(map(itemgetter(name), fields)), list(map(itemgetter(name), loaded))
            except KeyError:  # `model_construct` can leave a field out.
                return self._one_by_one(values, backs)
            for place, note in self.notes(*columns).items():
                notes.setdefault(place, {}).setdefault("in", {})[name] = note
        return notes

    def _one_by_one(self, values: list[Any], backs: list[Any]) -> Notes:
        return {place: note for place, note in enumerate(map(self.note, values, backs)) if note}


def _agree(function: Callable[[Any], object], values: list[Any], backs: list[Any]) -> bool:
    return list(map(function, values)) == list(map(function, backs))


def _have_same_text_keys(values: list[Any], backs: list[Any]) -> bool:
    """Return whether all keys are plain strings, and each copy has the keys of its value in the same order."""
    return TEXT.issuperset(map(type, chain.from_iterable(values + backs))) and _agree(list, values, backs)


def _have_only_declared_fields(models: list[Any]) -> bool:
    """Return whether models of one class have no extra fields, private attributes or relationships."""
    has_relationships = vars(type(models[0])).get("__sqlmodel_relationships__")
    return not has_relationships and not any(chain.from_iterable(map(_undeclared, models)))


def _by_owner(found: Notes, steps: Iterable[Iterable[object]]) -> Notes:
    """Turn the notes of the items of many containers into notes of the containers.

    Args:
        found: The notes of all items, in one column.
        steps: For each container, the positions or keys of its items.
    """
    notes: Notes = {}
    owners = [(owner, step) for owner, each in enumerate(steps) for step in each] if found else []
    for place in sorted(found):
        owner, step = owners[place]
        notes.setdefault(owner, {"in": {}})["in"][str(step)] = found[place]
    return notes
