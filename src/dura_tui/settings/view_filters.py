"""Tab completion for the filter input, and counting the tasks that match a filter without a query."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Final

from dura.base.letters import contains
from dura.base.states import State
from dura.filters.fields import FIELDS, Kind
from dura.filters.writing import quoted
from dura.records import Condition, CountRow, Snapshot
from dura_tui.actions.registry import ACTIONS

Words = Mapping[str, Sequence[str]]
"""The values that Tab can complete, by filter field."""

_MAX_CANDIDATES: Final = 50
_RELATIONS: Final = {Kind.AGE: ">", Kind.COUNT: ">", Kind.TIME: "<"}
_FIELD: Final = re.compile(r"(-?)([A-Za-z_]+)(:|>=|<=|>|<)")


def known_words(snapshot: Snapshot | None) -> Words:
    """Return the values that Tab can complete for each filter field, including those found in the snapshot."""
    words: dict[str, Sequence[str]] = {"state": [state.value for state in State], "action": tuple(ACTIONS)}
    words |= {"ended": ("1h", "15m", "1d", "7d"), "acknowledged": ("no", "yes")}
    if snapshot is not None:
        words["name"] = sorted({row.name for row in snapshot.counts})
        words["queue"] = sorted({row.queue for row in snapshot.counts})
        if snapshot.audit_page is not None:
            words["actor"] = sorted({entry.actor for entry in snapshot.audit_page.entries})
        if known := snapshot.known:
            words |= {
                "step": known.steps,
                "error": known.errors,
                "worker": known.workers,
                "event": known.events,
            }
    return words


def total(counts: Sequence[CountRow], conditions: Sequence[Condition]) -> int | None:
    """Number of tasks that match the conditions, from the counts alone; None if only a search can tell."""
    if any(condition.field not in ("state", "name", "queue") for condition in conditions):
        return None
    return sum(row.count for row in counts if all(_matches(condition, row) for condition in conditions))


def _matches(condition: Condition, row: CountRow) -> bool:
    found = {"state": row.state, "name": row.name, "queue": row.queue}[condition.field]
    # Escape `[` and `?` for fnmatch, since `*` is the only wildcard in filters.
    patterns = [value.replace("[", "[[]").replace("?", "[?]") for value in condition.values]
    return any(fnmatchcase(found, pattern) for pattern in patterns) != condition.negated


# --- completion ---------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Completion:
    """The result of Tab completion: the texts that can replace the part of the filter before the cursor."""

    start: int
    """The index at which the text to be replaced begins. That text ends at the cursor."""
    candidates: tuple[str, ...]
    """The possible replacements, the most likely first."""


def complete(line: str, cursor: int, fields: Sequence[str], words: Words) -> Completion:
    """Complete the word before the cursor. `words` holds the known values by field."""
    start = _last_part(line[:cursor], str.isspace)
    word = line[start:cursor]
    head = _FIELD.match(word)
    if head is None or head[2].lower() not in fields:
        return Completion(start, _fields(word, fields))
    values = head.end() + _last_part(word[head.end() :], ",".__eq__)
    stem = word[values:].removeprefix('"').removesuffix('"')
    known = words.get(head[2].lower(), ())
    found = [value for value in known if contains(value, stem)]
    found.sort(key=lambda value: not contains(value[: len(stem)], stem))
    return Completion(start + values, tuple(quoted(value) for value in found[:_MAX_CANDIDATES]))


def _fields(word: str, fields: Sequence[str]) -> tuple[str, ...]:
    minus = "-" if word.startswith("-") else ""
    stem = word.removeprefix("-").lower()
    return tuple(
        f"{minus}{name}{_RELATIONS.get(FIELDS[name].kind, ':')}" for name in fields if name.startswith(stem)
    )


def _last_part(text: str, is_separator: Callable[[str], bool]) -> int:
    """Index after the last separator that is not in quotes."""
    start, quoted_part = 0, False
    for place, character in enumerate(text):
        if character == '"' and (quoted_part or place == start or text[place - 1] in ":<>=,"):
            quoted_part = not quoted_part
        elif is_separator(character) and not quoted_part:
            start = place + 1
    return start
