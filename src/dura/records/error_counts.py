"""Counts the different errors in a group of tasks, since a single task's error may not be typical."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import compress
from typing import Final

_MAX_KEPT_ERRORS: Final = 3

_MAX_CODES: Final = 10
"""A word that takes more values than this is an id, even if the values repeat."""

_POSSIBLE_ID: Final = re.compile(r"(?<![\w.@-])((?=[\w.-]*[\d@])[\w.@-]+)")
_TIMESTAMP: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d(?:[.,]\d+)?)?(?:Z|[+-]\d\d:?\d\d)?")
"""Matches a timestamp. Its hours and minutes repeat from task to task, and would be mistaken for error codes."""
_HTTP_STATUS: Final = re.compile(r"(?:4[0-2]|50)\d\.?")


@dataclass(frozen=True, kw_only=True, slots=True)
class ErrorCounts:
    """How many tasks have each error. Errors that differ only in an id count as one."""

    commonest: tuple[tuple[str, int], ...] = ()
    """Up to three errors as `type: message`, each with its number of tasks, the commonest first."""
    different: int = 0
    """How many different errors there are."""
    tasks: int = 0
    """How many tasks were counted. In a large group, these are only the latest."""


def count_errors(errors: Sequence[str]) -> ErrorCounts:
    """Count the errors of some tasks. Pass the latest first: it wins a tie, and its ids are the ones that are kept."""
    pieces = {error: _POSSIBLE_ID.split(_TIMESTAMP.sub("0", error)) for error in set(errors)}
    by_wording: defaultdict[tuple[str, ...], list[int]] = defaultdict(list)
    for index, error in enumerate(errors):
        by_wording[tuple(pieces[error][::2])].append(index)
    alike: defaultdict[object, list[int]] = defaultdict(list)
    for wording, indexes in by_wording.items():
        words = [pieces[errors[index]][1::2] for index in indexes]
        codes = [_is_code(values) for values in zip(*words, strict=True)]
        for index, own in zip(indexes, words, strict=True):
            alike[wording, tuple(compress(own, codes))].append(index)
    order = sorted(alike.values(), key=lambda indexes: (-len(indexes), indexes[0]))
    return ErrorCounts(
        commonest=tuple((errors[indexes[0]], len(indexes)) for indexes in order[:_MAX_KEPT_ERRORS]),
        different=len(order),
        tasks=len(errors),
    )


def _is_code(values: Sequence[str]) -> bool:
    """Whether a word with these values tells causes apart. Codes repeat, while an id differs from task to task."""
    distinct = set(values)
    return len(distinct) <= _MAX_CODES and (
        2 * len(distinct) <= len(values) or all(map(_HTTP_STATUS.fullmatch, distinct))
    )
