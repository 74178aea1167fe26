"""Reads a filter line as conditions. The package's docstring describes the language."""

import re
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Final, NamedTuple, NoReturn

from dura.base.ids import SHORT_ID_LENGTH
from dura.errors import InvalidFilter
from dura.filters.fields import (
    DATE,
    FIELDS,
    NUMBER_READERS,
    TASK_FIELDS,
    WORD_READERS,
    Kind,
    fits,
    is_age,
    other_name_for,
    similar,
    usage,
)
from dura.parsing.durations import parse_duration
from dura.records import Condition

_MAX_LINE_CHARS: Final = 4_000
_MAX_VALUE_CHARS: Final = 1_000
_MAX_NUMBER_CHARS: Final = 60
"""Maximum characters of a value that has to be parsed, such as a state, an age or a number."""

_MAX_TERMS: Final = 100
"""A filter has at most this many terms, and a term has at most this many values."""

_SPACES: Final = re.compile(r"\s*")
_TERM: Final = re.compile(r"(?P<minus>-?)(?P<field>[A-Za-z_]+)(?P<relation>:|>=|<=|>|<)")
_QUOTED: Final = re.compile(r'"(?:[^"\\]|\\["\\]|\\(?!["\\]))*"')
_PLAIN_VALUE: Final = re.compile(r"[^\s,]*")
_THOUSANDS: Final = re.compile(r"\d{1,3}(?:,\d{3})+(?!\S)")
_MORE_OF_AGE: Final = re.compile(r"(?:,\d+ ?| +(?:\d+ ?)?)[^\W\d]+(?!\S)")
_WORD: Final = re.compile(r"\S+")
LIKE_A_TERM: Final = re.compile(
    r"(?<!\S)-?(?P<field>[A-Za-z_]+)(?P<relation>[:<>=!~≤≥]+|\s[<>=!≤≥]+\s?)(?!//)(?P<value>[^\s:<>=!~≤≥]\S*)"
)
_MOMENT: Final = re.compile(
    rf"""(?x) {DATE} (?: [T_]\S+ | ,?\ +(?:at\ +)? \d\d?
        (?: [:.h]\d\S* | (?=\ ?[aApP]\.?[mM]\b) ) (?:\ ?[aApP]\.?[mM]\b\.?)? )?
    (?: \ + (?: (?i:utc|gmt)\S* | [A-Z]{{2,3}}T | [-+]\d\d:?\d\d | [A-Z][a-z]+/[A-Z]\S+ ) )? (?!\S)"""
)
"""This pattern only finds where a date with its time and zone ends. `parse_moment` reads the text."""
_AGO: Final = re.compile(r" +ago(?!\S)")
_QUOTED_VALUE_ENTRY: Final = re.compile(rf'(?!")[^\s,=]*={_QUOTED.pattern}(?![^\s,])')
"""An entry with quotes around its value only, such as `city="New York"`."""
_QUOTED_ENTRY: Final = rf'(?="(?:[^"\\=]|\\[^=])*\\?=){_QUOTED.pattern}'
_ENTRY: Final = rf'(?:{_QUOTED_ENTRY}|{_QUOTED_VALUE_ENTRY.pattern}|(?!")[^\s,=]*=[^\s,]*)'
_PARAM_TERM: Final = re.compile(rf"-?(?i:param):{_ENTRY}(?:,{_ENTRY})*(?!\S)")
"""A complete term with the field `param`, in which each value has a `=`."""

LATER_FIELDS: Final = ("ended", "acknowledged", "needs", "meta", "param")
"""The fields whose names begin a term only if the value fits the field.

Otherwise a word such as `acknowledged:17` is free text, so that a key such as `ended:order_17` can be found.
"""


def parse(line: str, fields: Sequence[str] = TASK_FIELDS) -> tuple[Condition, ...]:
    """Parse a filter, such as `state:failed age>5m`.

    Args:
        line: The line; empty for no condition.
        fields: The fields that the list supports; by default those of tasks.

    Returns:
        The conditions in the order of their terms; free text comes last.

    Raises:
        InvalidFilter: The line is not a valid filter. The error says where and why.
    """
    return _Parser(line, fields).conditions()


def in_quotes(value: str) -> str:
    """Quote a value so that the parser reads it unchanged."""
    return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'


def readings(entry: str) -> tuple[str, ...]:
    """Return the values that a typed `KEY=VALUE` adds to its condition.

    `tenant="acme"` adds itself and `tenant=acme`, because the quotes may also belong to the stored value, as
    those of an ETag do. So do single quotes around one word. Any other entry adds only itself.
    """
    if single := re.fullmatch(r"([^\s,=]*=)'([^\s,]*)'", entry):
        return entry, single[1] + single[2]
    if not _QUOTED_VALUE_ENTRY.fullmatch(entry):
        return (entry,)
    key, _, value = entry.partition("=")
    return entry, f"{key}={_without_quotes(value)}"


class _Value(NamedTuple):
    text: str
    start: int
    end: int


class _Parser:
    def __init__(self, line: str, fields: Sequence[str]) -> None:
        self.line = line
        self.fields = fields
        self.position = 0

    def conditions(self) -> tuple[Condition, ...]:
        """Read the whole line, as `parse` describes."""
        if len(self.line) > _MAX_LINE_CHARS:
            self._refuse(f"a filter has at most {_MAX_LINE_CHARS:,} characters", _MAX_LINE_CHARS)
        if surrogate := re.search(r"[\ud800-\udfff]", self.line):
            self._refuse("this is not valid UTF-8 text", surrogate.start())
        found: list[Condition] = []
        words: list[_Value] = []
        while self._take(_SPACES) is not None and self.position < len(self.line):
            if len(found) == _MAX_TERMS:
                self._refuse(f"a filter has at most {_MAX_TERMS} terms", self.position)
            if (term := self._term()) is not None:
                found.append(self._condition(term))
            else:
                words.append(self._word())
        text = " ".join(word.text for word in words)
        if len(text) > _MAX_VALUE_CHARS:
            self._refuse(f"a search text has at most {_MAX_VALUE_CHARS:,} characters", words[0].start)
        if any(word.text for word in words):
            found.append(Condition(field="text", values=(text,)))
        return tuple(found)

    def _refuse(self, message: str, start: int, end: int | None = None) -> NoReturn:
        raise InvalidFilter(message, start=start, end=len(self.line) if end is None else end)

    def _take(self, pattern: re.Pattern[str]) -> str | None:
        """Consume and return the text that a pattern matches here. Return None if it does not match."""
        match = pattern.match(self.line, self.position)
        if match is None:
            return None
        self.position = match.end()
        return match[0]

    def _term(self) -> re.Match[str] | None:
        """Consume and return the field and relation of a term. Return None if free text begins here."""
        word = LIKE_A_TERM.match(self.line, self.position)
        if word is not None and self.fields:
            self._refuse_mistake(word)
        term = _TERM.match(self.line, self.position)
        if term is None:
            return None
        name = term["field"].lower()
        # Any other word that begins with `param:` is free text, as `param:17` may be a key.
        if name == "param" and not (name in self.fields and _PARAM_TERM.match(self.line, self.position)):
            return None
        if name in LATER_FIELDS and _is_text(name, word):
            return None
        if name in self.fields:
            self.position = term.end()
            return term
        if name in FIELDS:
            others = (
                f"its fields are {', '.join(self.fields)}"
                if self.fields
                else "it supports only free-text search"
            )
            self._refuse(f"this list has no field {name}: {others}", *term.span("field"))
        if meant := similar(name, [field for field in self.fields if field not in LATER_FIELDS]):
            message = f"unknown field {name}: did you mean {meant}? Use double quotes for free text"
            self._refuse(message, *term.span("field"))
        return None

    def _refuse_mistake(self, word: re.Match[str]) -> None:
        """Raise `InvalidFilter` if a word is clearly meant as a term, but has a wrong field or relation."""
        name, relation, value = word["field"].lower(), word["relation"], word["value"]
        as_text = f"To search for this text, write {in_quotes(word[0])}"
        compares = relation.strip() in (">", ">=", "<", "<=")
        if name in self.fields and name != "param":
            is_term = relation in (":", ">", ">=", "<", "<=") and (name != "ended" or compares)
            if not is_term and fits(name, value):
                if compares and FIELDS[name].is_number:
                    start = word.start("relation") + 1
                    message = f"there must be no spaces around {relation.strip()}, for example age>5m"
                    self._refuse(message, start, start + len(relation.strip()))
                self._refuse(f"{name} takes {usage(name)}. {as_text}", *word.span("relation"))
        elif name not in FIELDS or name == "param":
            meant = other_name_for(name, self.fields)
            # Be cautious after a colon, since keys such as `done:2026-01-31` and `retry:3` are common search
            # texts.
            if meant and (fits(meant, value) if compares else meant != "attempts" and is_age(value)):
                self._refuse(
                    f"unknown field {name}: use {meant} with {usage(meant)}. {as_text}", *word.span("field")
                )
            if compares and fits("ended", value):
                numbers = ", ".join(field for field in self.fields if FIELDS[field].is_number) or "none"
                message = f"unknown field {name}: the fields that support < and > are {numbers}. {as_text}"
                self._refuse(message, *word.span("field"))

    def _condition(self, term: re.Match[str]) -> Condition:
        name, relation, negated = term["field"].lower(), term["relation"], bool(term["minus"])
        kind, is_number = FIELDS[name].kind, FIELDS[name].is_number
        if not is_number and relation != ":":
            self._refuse(f"{name} cannot be compared with {relation}: use {name}:", *term.span("relation"))
        if kind is Kind.AGE and relation == ":":
            self._refuse("compare an age with > or <, for example age>5m", *term.span("relation"))
        if kind is Kind.TIME and relation == ":":
            self._refuse(f"{name} takes {usage(name)}", *term.span("relation"))
        if name in ("id", "parent"):
            self._skip_spaces_before_id()
        values = [self._number(name) if is_number else self._value(name)]
        while self.line.startswith(",", self.position):
            self.position += 1
            values.append(self._value(name))
        if _WORD.match(self.line, self.position):
            self._refuse(
                'a closing quote must be followed by a space or a comma; write \\" for a quote inside',
                self.position,
            )
        if len(values) > _MAX_TERMS:
            self._refuse(f"a term has at most {_MAX_TERMS} values", term.start(), self.position)
        if is_number:
            if len(values) > 1:
                self._refuse(f"{name} can be compared with only one value", term.end(), self.position)
            amount = self._convert(NUMBER_READERS[kind], values[0])
            if isinstance(amount, datetime):
                return Condition(field=name, relation=relation, moment=amount, negated=negated)
            return Condition(field=name, relation=relation, amount=amount, negated=negated)
        # `_PARAM_TERM` has checked the values of `param`, which may be longer than `_convert` allows.
        convert = None if name == "param" else WORD_READERS.get(kind)
        read = [self._convert(convert, value) if convert else value.text for value in values]
        if kind is Kind.ENTRY:
            read = [
                text
                for value in values
                # Quotes around the whole entry keep it as it is.
                for text in ((value.text,) if self.line[value.start] == '"' else readings(value.text))
            ]
        return Condition(field=name, values=tuple(read), negated=negated)

    def _skip_spaces_before_id(self) -> None:
        """Move to an id that was pasted with spaces before it."""
        following = re.match(rf"\s+(?=\W?[-0-9a-fA-F]{{{SHORT_ID_LENGTH}}})", self.line[self.position :])
        self.position += following.end() if following else 0

    def _convert[Result](self, convert: Callable[[str], Result], value: _Value) -> Result:
        if len(value.text) > _MAX_NUMBER_CHARS:
            self._refuse("this value is too long", value.start, value.end)
        try:
            return convert(value.text)
        except ValueError as error:
            raise InvalidFilter(str(error), start=value.start, end=value.end) from None

    def _value(self, name: str) -> _Value:
        start = self.position
        text = self._take(_QUOTED_VALUE_ENTRY) if FIELDS[name].kind is Kind.ENTRY else None
        if text is None:
            text = self._quoted() if self.line.startswith('"', start) else self._take(_PLAIN_VALUE)
        if not text:
            self._refuse(f"{name} needs a value: {FIELDS[name].about}", start - 1, max(self.position, start))
        if len(text) > _MAX_VALUE_CHARS:
            self._refuse(f"a value has at most {_MAX_VALUE_CHARS:,} characters", start, self.position)
        return _Value(text, start, self.position)

    def _number(self, name: str) -> _Value:
        """Read an age, a time or a count. It may have spaces and commas, as in `1h 30m` and `1,200`."""
        start = self.position
        if FIELDS[name].kind is Kind.COUNT:
            text = self._take(_THOUSANDS)
            return self._value(name) if text is None else _Value(text, start, self.position)
        if FIELDS[name].kind is Kind.TIME and (text := self._take(_MOMENT)):
            return _Value(text, start, self.position)
        value = self._value(name)
        while self.line[start] != '"' and (more := _MORE_OF_AGE.match(self.line, self.position)):
            if not _continues(value.text, more[0]):
                break
            self.position = more.end()
            value = _Value(self.line[start : self.position], start, self.position)
        if FIELDS[name].kind is Kind.TIME:
            self._take(_AGO)
        return value

    def _word(self) -> _Value:
        start = self.position
        if self.line.startswith('"', start):
            text = self._quoted()
            if not _WORD.match(self.line, self.position):
                return _Value(text, start, self.position)
            # More text follows the closing quote, as in JSON, so the quotes are part of the word.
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
        return _without_quotes(text)


def _without_quotes(text: str) -> str:
    return re.sub(r"""\\(["\\])""", r"\1", text[1:-1])


def _is_text(name: str, word: re.Match[str] | None) -> bool:
    """Say whether a word that begins with one of `LATER_FIELDS` is free text, as `ended:order_17` is."""
    return word is not None and word["relation"] == ":" and not fits(name, word["value"].partition(",")[0])


def _continues(age: str, more: str) -> bool:
    """Say whether the next words belong to an age, as its unit or as a smaller part.

    Other words are free text, such as `3d` after `age>5m`.
    """
    try:
        if age.replace(".", "", 1).isdigit():
            return parse_duration(age + more, short=True) >= 0
        last = re.sub(r".*[\d\s]", "1", age)
        return more[0] == " " and parse_duration(more, short=True) < parse_duration(last, short=True)
    except ValueError:
        return False
