"""Writes conditions as a filter line, and explains a line that is invalid or has found nothing."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from dura.base.text.display_zone import in_zone
from dura.errors import InvalidFilter
from dura.filters.fields import FIELDS, TASK_FIELDS, Kind, other_name_for, similar, usage
from dura.filters.parser import LIKE_A_TERM, in_quotes, parse, readings
from dura.parsing.durations import exact_duration
from dura.records import Condition

_CONTEXT: Final = 100
"""How many characters of a filter an error shows on each side of the mistake."""


def to_line(conditions: Iterable[Condition], fields: Sequence[str] = TASK_FIELDS) -> str:
    """Return a filter line that `parse` reads as these conditions. At most one condition may be on free text."""
    found = tuple(conditions)
    terms = [_to_term(condition) for condition in found if condition.field != "text"]
    for text in texts(found):
        try:
            same = parse(text, fields) == (Condition(field="text", values=(text,)),)
        except InvalidFilter:
            same = False
        terms.append(text if same else in_quotes(text))
    return " ".join(terms)


def why_nothing(conditions: Iterable[Condition], fields: Sequence[str] = TASK_FIELDS) -> tuple[str, ...]:
    """Explain why a filter has found nothing, if its free text looks like a term.

    The first line names that text, and the second says what works. Any other filter gets no lines.
    """
    word = next(filter(None, map(LIKE_A_TERM.search, texts(conditions))), None)
    if word is None or not fields:
        return ()
    name = word["field"].lower()
    meant = name if name in fields else other_name_for(name, fields) or similar(name, fields)
    advice = f"{meant} takes {usage(meant)}" if meant else f"the fields are {', '.join(fields)}"
    if "param" in fields and word["relation"] in (":", "=") and not meant:
        entry = quoted(readings(f"{word['field']}={word['value']}")[-1])
        advice = f"to search for a parameter, write param:{entry}; {advice}"
    return f"{word[0]} is not a valid FIELD:VALUE term, so it was searched for as text", advice


def marked(line: str, error: InvalidFilter) -> str:
    """Return the error in three lines: its message, the filter, and a mark below the part that is wrong.

    Of a long filter, only the surroundings of the first wrong character are shown.
    """
    first, last = max(error.start - _CONTEXT, 0), error.start + _CONTEXT
    before = ("..." if first else "") + line[first : error.start]
    rest = line[error.start : last] + ("..." if len(line) > last else "")
    shown = "".join(
        character if character.isprintable() else "\N{REPLACEMENT CHARACTER}" for character in before + rest
    )
    return f"{error}\n  {shown}\n  {' ' * len(before)}{'^' * max(min(error.end, last) - error.start, 1)}"


def texts(conditions: Iterable[Condition]) -> list[str]:
    """Return the values of the free-text conditions."""
    return [value for condition in conditions if condition.field == "text" for value in condition.values]


def quoted(value: str) -> str:
    """Write a value for a term. It gets quotes if it has a space, a comma, or a quote at its start or after `=`."""
    plain = value and not value.startswith('"') and not re.search(r"""[\s,]|=["']""", value)
    return value if plain else in_quotes(value)


def _to_term(condition: Condition) -> str:
    start = f"{'-' if condition.negated else ''}{condition.field}{condition.relation}"
    match FIELDS[condition.field].kind:
        case Kind.TIME if condition.moment is not None:
            moment = in_zone(condition.moment)
            whole_minute = not (moment.second or moment.microsecond)
            return start + moment.isoformat(timespec="minutes" if whole_minute else "auto").replace(
                "+00:00", "Z"
            )
        case Kind.AGE | Kind.TIME:
            return start + exact_duration(condition.amount)
        case Kind.COUNT:
            return f"{start}{int(condition.amount)}"
        case Kind.ENTRY:
            return start + ",".join(_entries(condition.values))
        case Kind.WHOLE | Kind.PART | Kind.STATE | Kind.FLAG:
            return start + ",".join(map(quoted, condition.values))


def _entries(values: tuple[str, ...]) -> Iterator[str]:
    """Write the values of `param` or `meta`. The two readings of `tenant="acme"` become one entry again."""
    while values:
        if len(values) > 1 and values[:2] == readings(values[0]):
            yield values[0]
            values = values[2:]
        else:
            yield quoted(values[0])
            values = values[1:]
