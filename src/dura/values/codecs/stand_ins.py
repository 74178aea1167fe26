"""Replaces objects with plain values of about their size, so that `check_bounds` can measure many at once."""

import sys
from datetime import date, datetime, time, timedelta
from enum import Enum
from operator import attrgetter
from typing import Any, Final

_SHORT_TYPES: Final = frozenset({date, datetime, time, timedelta})


class StandIns:
    """The `stand_ins` for one call of `check_bounds`."""

    def __init__(self) -> None:
        self._seen_models: set[int] = set()

    def __call__(self, values: list[Any]) -> list[Any] | None:
        """Return plain values that hold all parts of these objects of one class, or None if there are none."""
        kind = type(values[0])
        if kind in _SHORT_TYPES or kind is getattr(sys.modules.get("uuid"), "UUID", None):
            return []
        if kind is getattr(sys.modules.get("decimal"), "Decimal", None):
            return list(map(str, values))
        if issubclass(kind, Enum):
            return list(map(attrgetter("_value_"), values))
        # A model that was seen at a higher level may contain itself.
        if hasattr(kind, "__pydantic_fields_set__") and self._seen_models.isdisjoint(map(id, values)):
            self._seen_models.update(map(id, values))
            return [*map(vars, values), *filter(None, map(attrgetter("__pydantic_extra__"), values))]
        return None
