r"""The filter language: reads a line as conditions on tasks, and writes conditions as a line.

    state:failed name:import_*,export_* -queue:mail age>5m attempts>=2 error:timeout "free text"

Terms are separated by spaces and must all match. A term is a field, a relation and a value. Of several values, separated by
commas, one has to match. A `-` before the field negates the term. All other words are free text, joined by one space. Double
quotes keep a value or word as it is; inside them, `\"` and `\\` stand for `"` and `\`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from enum import Enum
from typing import Final, NamedTuple, NoReturn, TypeVar

from dura.durations import exact_duration, parse_duration
from dura.errors import InvalidFilter
from dura.numbers import parse_integer
from dura.records import Condition
from dura.states import State

Result = TypeVar("Result")

_LONGEST_LINE: Final = 4_000
_LONGEST_VALUE: Final = 1_000
_LONGEST_NUMBER: Final = 60
"""Maximum lengths in characters; the last is that of a state, an age or a number."""

_MOST_TERMS: Final = 100
"""Maximum number of terms, and of values of one."""

_LARGEST_COUNT: Final = 1_000_000_000


class Kind(Enum):
    """How a field is compared."""

    WHOLE = "whole"
    """The whole value must match, or a pattern with `*`."""
    PART = "part"
    """A part of the value must match, or the whole value a pattern with `*`."""
    STATE = "state"
    """One of the states, which may be abbreviated."""
    AGE = "age"
    COUNT = "count"


@dataclass(frozen=True, slots=True)
class Field:
    """A field of the language."""

    kind: Kind
    about: str
    """What it means, in a few words."""

    @property
    def is_number(self) -> bool:
        """Whether it can be compared with `<` and `>`."""
        return self.kind in (Kind.AGE, Kind.COUNT)


FIELDS: Final[Mapping[str, Field]] = {
    "name": Field(Kind.WHOLE, "the task's name; * matches anything"),
    "queue": Field(Kind.WHOLE, "its queue; * matches anything"),
    "state": Field(Kind.STATE, "its state, or how that begins"),
    "id": Field(Kind.PART, "part of its id, or the whole id of its latest run"),
    "key": Field(Kind.PART, "part of its idempotency key"),
    "error": Field(Kind.PART, "part of the type or message of its latest failure"),
    "step": Field(Kind.WHOLE, "its current step"),
    "age": Field(Kind.AGE, "time since it was spawned: age>5m, age<1h30m"),
    "attempts": Field(Kind.COUNT, "number of attempts: attempts>2, attempts:1"),
    "worker": Field(Kind.WHOLE, "the worker that runs it, or ran it last; * matches anything"),
    "event": Field(Kind.PART, "part of the name of the event that it waits for"),
    "parent": Field(Kind.PART, "part of the id of the task that has spawned it"),
    "audit": Field(Kind.WHOLE, "key of an audit entry: the tasks that this action on many changed"),
    "actor": Field(Kind.PART, "part of who acted"),
    "action": Field(Kind.PART, "part of the action"),
    "target": Field(Kind.PART, "part of the task's or run's id, or of the event's name"),
}
"""All fields; each list supports some of them."""

TASK_FIELDS: Final = tuple(name for name in FIELDS if name not in ("actor", "action", "target"))
"""The fields of tasks; the others are those of the audit."""


def parse(line: str, fields: Sequence[str] = TASK_FIELDS) -> tuple[Condition, ...]:
    """Read a filter line.

    Args:
        line: The line; empty for no condition.
        fields: The fields that the list supports; by default those of tasks.

    Returns:
        The conditions in the order of their terms; free text comes last.

    Raises:
        InvalidFilter: The line is not a valid filter. The error says where and why.
    """
    return _Parser(line, fields).conditions()


def to_line(conditions: Iterable[Condition], fields: Sequence[str] = TASK_FIELDS) -> str:
    """Write conditions, at most one of them on free text, as a line that `parse` reads as the same conditions."""
    found = tuple(conditions)
    terms = [_to_term(condition) for condition in found if condition.field != "text"]
    for text in texts(found):
        try:
            same = parse(text, fields) == (Condition(field="text", values=(text,)),)
        except InvalidFilter:
            same = False
        terms.append(text if same else _in_quotes(text))
    return " ".join(terms)


def marked(line: str, error: InvalidFilter) -> str:
    """Return the error in three lines: its message, the filter, and a mark below the part that is wrong."""
    shown = "".join(
        character if character.isprintable() else "\N{REPLACEMENT CHARACTER}" for character in line
    )
    return f"{error}\n  {shown}\n  {' ' * error.start}{'^' * max(error.end - error.start, 1)}"


def texts(conditions: Iterable[Condition]) -> list[str]:
    """Return the free texts among conditions."""
    return [value for condition in conditions if condition.field == "text" for value in condition.values]


def quoted(value: str) -> str:
    """Return a value as it is written in a term: in quotes if it has spaces, commas or a quote at its beginning."""
    plain = value and not value.startswith('"') and not re.search(r"[\s,]", value)
    return value if plain else _in_quotes(value)


def _in_quotes(value: str) -> str:
    return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'


# --- reading ----------------------------------------------------------------------------------------------------------

_SPACES: Final = re.compile(r"\s*")
_TERM: Final = re.compile(r"(?P<minus>-?)(?P<field>[A-Za-z_]+)(?P<relation>:|>=|<=|>|<)")
_QUOTED: Final = re.compile(r'"(?:[^"\\]|\\["\\]|\\(?!["\\]))*"')
_PLAIN_VALUE: Final = re.compile(r"[^\s,]*")
_THOUSANDS: Final = re.compile(r"\d{1,3}(?:,\d{3})+(?!\S)")
_MORE_OF_AGE: Final = re.compile(r"(?:,\d+ ?| +(?:\d+ ?)?)[^\W\d]+(?!\S)")
_WORD: Final = re.compile(r"\S+")


class _Value(NamedTuple):
    """A value and its position."""

    text: str
    start: int
    end: int


class _Parser:
    def __init__(self, line: str, fields: Sequence[str]) -> None:
        self.line = line
        self.fields = fields
        self.position = 0

    def conditions(self) -> tuple[Condition, ...]:
        if len(self.line) > _LONGEST_LINE:
            self._refuse(f"a filter has at most {_LONGEST_LINE:,} characters", _LONGEST_LINE)
        if surrogate := re.search(r"[\ud800-\udfff]", self.line):
            self._refuse("this is not valid UTF-8 text", surrogate.start())
        found: list[Condition] = []
        words: list[_Value] = []
        while self._take(_SPACES) is not None and self.position < len(self.line):
            if len(found) == _MOST_TERMS:
                self._refuse(f"a filter has at most {_MOST_TERMS} terms", self.position)
            if (term := self._term()) is not None:
                found.append(self._condition(term))
            else:
                words.append(self._word())
        text = " ".join(word.text for word in words)
        if len(text) > _LONGEST_VALUE:
            self._refuse(f"a search text has at most {_LONGEST_VALUE:,} characters", words[0].start)
        if any(word.text for word in words):
            found.append(Condition(field="text", values=(text,)))
        return tuple(found)

    def _refuse(self, message: str, start: int, end: int | None = None) -> NoReturn:
        raise InvalidFilter(message, start=start, end=len(self.line) if end is None else end)

    def _take(self, pattern: re.Pattern[str]) -> str | None:
        """Return what a pattern matches at the current position, and move behind it; None if it does not match."""
        match = pattern.match(self.line, self.position)
        if match is None:
            return None
        self.position = match.end()
        return match[0]

    def _term(self) -> re.Match[str] | None:
        """Return field and relation if a term begins here, and move behind them; None if a word of free text does."""
        term = _TERM.match(self.line, self.position)
        if term is None:
            return None
        name = term["field"].lower()
        if name in self.fields:
            self.position = term.end()
            return term
        if name in FIELDS:
            others = f"it has {', '.join(self.fields)}" if self.fields else "it has only free text"
            self._refuse(f"this list has no field {name}: {others}", *term.span("field"))
        if meant := get_close_matches(name, self.fields, n=1, cutoff=0.7):
            message = f"no field {name}: did you mean {meant[0]}? Use double quotes for free text"
            self._refuse(message, *term.span("field"))
        return None

    def _condition(self, term: re.Match[str]) -> Condition:
        name, relation, negated = term["field"].lower(), term["relation"], bool(term["minus"])
        kind, is_number = FIELDS[name].kind, FIELDS[name].is_number
        if not is_number and relation != ":":
            self._refuse(f"{name} cannot be compared with {relation}: use {name}:", *term.span("relation"))
        if kind is Kind.AGE and relation == ":":
            self._refuse("an age is compared with > or <, for example age>5m", *term.span("relation"))
        values = [self._number(name) if is_number else self._value(name)]
        while self.line.startswith(",", self.position):
            self.position += 1
            values.append(self._value(name))
        if _WORD.match(self.line, self.position):
            self._refuse(
                'a closing quote must be followed by a space or a comma; write \\" for a quote inside',
                self.position,
            )
        if len(values) > _MOST_TERMS:
            self._refuse(f"a term has at most {_MOST_TERMS} values", term.start(), self.position)
        if is_number:
            if len(values) > 1:
                self._refuse(f"{name} is compared with only one value", term.end(), self.position)
            amount = self._convert(_seconds if kind is Kind.AGE else _count, values[0])
            return Condition(field=name, relation=relation, amount=amount, negated=negated)
        read = [self._convert(_state, value) if kind is Kind.STATE else value.text for value in values]
        return Condition(field=name, values=tuple(read), negated=negated)

    def _convert(self, convert: Callable[[str], Result], value: _Value) -> Result:
        if len(value.text) > _LONGEST_NUMBER:
            self._refuse("this value is too long", value.start, value.end)
        try:
            return convert(value.text)
        except ValueError as error:
            raise InvalidFilter(str(error), start=value.start, end=value.end) from None

    def _value(self, name: str) -> _Value:
        start = self.position
        text = self._quoted() if self.line.startswith('"', start) else self._take(_PLAIN_VALUE)
        if not text:
            self._refuse(f"{name} needs a value: {FIELDS[name].about}", start - 1, max(self.position, start))
        if len(text) > _LONGEST_VALUE:
            self._refuse(f"a value has at most {_LONGEST_VALUE:,} characters", start, self.position)
        return _Value(text, start, self.position)

    def _number(self, name: str) -> _Value:
        """Return an age or a count, which may have spaces and commas as dura prints it: `1h 30m`, `1,200`."""
        start = self.position
        if FIELDS[name].kind is Kind.COUNT:
            text = self._take(_THOUSANDS)
            return self._value(name) if text is None else _Value(text, start, self.position)
        value = self._value(name)
        while self.line[start] != '"' and (more := _MORE_OF_AGE.match(self.line, self.position)):
            if not _continues(value.text, more[0]):
                break
            self.position = more.end()
            value = _Value(self.line[start : self.position], start, self.position)
        return value

    def _word(self) -> _Value:
        start = self.position
        if self.line.startswith('"', start):
            text = self._quoted()
            if not _WORD.match(self.line, self.position):
                return _Value(text, start, self.position)
            # These quotes belong to the text, as in JSON.
            self.position = start
        word = self._take(_WORD) or ""
        if word in (":", ">", ">=", "<", "<="):
            self._refuse(f"there must be no spaces around {word}, for example age>5m", start, self.position)
        return _Value(word, start, self.position)

    def _quoted(self) -> str:
        start = self.position
        text = self._take(_QUOTED)
        if text is None:
            self._refuse("this quote is not closed", start)
        return re.sub(r"""\\(["\\])""", r"\1", text[1:-1])


def _state(text: str) -> str:
    text = "cancelled" if text.lower() == "canceled" else text
    matching = [state.value for state in State if state.value.startswith(text.lower())]
    if len(matching) == 1:
        return matching[0]
    if matching:
        raise ValueError(f"{text!r} can be short for {' or '.join(matching)}")
    raise ValueError(f"no state {text!r}: use one of {', '.join(State)}")


def _continues(age: str, more: str) -> bool:
    """Whether the next words belong to an age: its unit, or a smaller part. Otherwise they are free text, like `3d` after `age>5m`."""
    try:
        if age.replace(".", "", 1).isdigit():
            return parse_duration(age + more, short=True) >= 0
        last = re.sub(r".*[\d\s]", "1", age)
        return more[0] == " " and parse_duration(more, short=True) < parse_duration(last, short=True)
    except ValueError:
        return False


def _seconds(text: str) -> float:
    # The precision of the store's times.
    return round(parse_duration(text), 6)


def _count(text: str) -> float:
    if not 0 <= (count := parse_integer(text)) <= _LARGEST_COUNT:
        raise ValueError(f"{text!r} is not a whole number up to {_LARGEST_COUNT:,}")
    return float(count)


# --- writing ----------------------------------------------------------------------------------------------------------


def _to_term(condition: Condition) -> str:
    start = f"{'-' if condition.negated else ''}{condition.field}{condition.relation}"
    match FIELDS[condition.field].kind:
        case Kind.AGE:
            return start + exact_duration(condition.amount)
        case Kind.COUNT:
            return f"{start}{int(condition.amount)}"
        case _:
            return start + ",".join(map(quoted, condition.values))
