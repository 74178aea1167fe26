"""Reads the JSON that people type, and splits and formats stored JSON for display.

Stored text is shown with every token exactly as it is. Decoding and encoding again would lose repeated keys
and change numbers and escapes: `{"a":1,"a":2}` has two values, `1e400` is not infinity, and `1.0` and `1e5`
show which program wrote them. For the same reason, typed text is refused if decoding would change its
meaning.
"""

import json
import math
import re
import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from dura.base.text.display import printable
from dura.values.stored_json import MAX_DEPTH, OutOfBoundsError, check_bounds, with_deep_stack

_SPACES: Final = re.compile(r"\s*")

_LINE_BREAK: Final = re.compile(r"\s*\n\s*")

_NOT_PLAIN: Final = re.compile(r"[^ -~\n\r\t]")
"""Matches characters that may need escaping. Line ends and tabs do not, since they can only be between tokens."""

_WORD: Final = re.compile(r"[\w.+-]*")
_TOKEN: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|[\w.+-]+', re.DOTALL)

_SHOWN: Final = 40
"""Maximum characters of a number or a key that an error message quotes."""


def _refuse(constant: str) -> None:
    raise ValueError(f"{constant} is not JSON")


# These decoders leave numbers as strings, since Python refuses to convert very long integers.
_decoder: Final = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=str)

_strict_decoder: Final = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=_refuse)


# --- typed text ---------------------------------------------------------------------------------------------


class InvalidJson(ValueError):  # noqa: N818
    """The text is not JSON, or cannot be decoded without changing its meaning. The message says where and why."""

    def __init__(self, message: str, at: slice, *, malformed: bool = False) -> None:
        super().__init__(message)
        self.at = at
        """The part of the text to correct; empty if something is missing there."""
        self.malformed = malformed
        """Whether the text breaks JSON's grammar, as opposed to having a problem such as a repeated key."""


def read_json(text: str) -> Any:
    """Return the value of typed JSON text, which may begin with a byte order mark.

    Raises:
        InvalidJson: It is not JSON, is nested too deeply or too large for the memory, has a key with two
            different values, or has a number that is too large.
    """
    if text.startswith("\ufeff"):
        text = f" {text[1:]}"  # Use a space, so that error positions stay correct.
    number = partial(_number, text)
    reader = json.JSONDecoder(
        parse_int=number, parse_float=number, parse_constant=number, object_pairs_hook=_object
    )
    try:
        value = with_deep_stack(reader.decode, text)
        if text.count("[") + text.count("{") > MAX_DEPTH:
            with_deep_stack(check_bounds, value)
    except json.JSONDecodeError as error:
        raise _malformed(error) from error
    except OutOfBoundsError as error:
        raise InvalidJson(str(error).removesuffix("."), slice(0, 0)) from None
    except RecursionError:
        raise InvalidJson(f"it is nested too deeply: more than {MAX_DEPTH:,} levels", slice(0, 0)) from None
    except MemoryError:
        raise InvalidJson("it is too large to fit in memory", slice(0, 0)) from None
    return value


def _number(text: str, token: str) -> float:
    """Convert a number of the JSON `text`, and refuse one that Python or JSON cannot hold."""
    if (digits := token.lstrip("-")).isdigit():
        if not 0 < (most := sys.get_int_max_str_digits()) < len(digits):
            return int(token)
        why = f"has more than {most:,} digits; put it in quotes"
    elif digits.isalpha():
        why = "is not a JSON value; write null, or put it in quotes"
    elif math.isfinite(value := float(token)):
        return value
    else:
        why = "is too large for a number; put it in quotes"
    start = next((found.start() for found in _TOKEN.finditer(text) if found[0] == token), 0)
    raise InvalidJson(f"{_clipped(token)} at {_place(text, start)} {why}", slice(start, start + len(token)))


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    made = dict(pairs)
    first: dict[str, str] = {}
    for key, value in pairs if len(made) < len(pairs) else ():
        written = json.dumps(value, sort_keys=True)  # Compare as JSON text, since `True == 1` in Python.
        if first.setdefault(key, written) != written:
            message = f"the key {_clipped(key)!r} appears again with a different value; keep only one"
            raise InvalidJson(message, slice(0, 0))
    return made


def _malformed(error: json.JSONDecodeError) -> InvalidJson:
    text, start = error.doc, error.pos
    if not text.strip():
        return InvalidJson("it is empty", slice(0, len(text)), malformed=True)
    word = _WORD.match(text, start)
    message = f"{error.msg.removesuffix(' at')} at {_place(text, start)}"
    return InvalidJson(message, slice(start, word.end() if word else start), malformed=True)


def _place(text: str, position: int) -> str:
    line, column = text.count("\n", 0, position) + 1, position - text.rfind("\n", 0, position)
    return f"line {line}, column {column}"


def _clipped(text: str) -> str:
    return text if len(text) <= _SHOWN else f"{text[:_SHOWN]}…"


# --- stored text --------------------------------------------------------------------------------------------


class Part(NamedTuple):
    """A value in an object or a list."""

    name: str
    """The value's decoded key, or "" for an item of a list."""
    text: str
    """The value as it is stored."""


def is_json(text: str, *, strict: bool = False) -> bool:
    """Return whether the text is JSON; False also if it is nested too deeply to be decoded.

    With `strict`, NaN and the infinities are refused, which Python reads and writes.
    """
    try:
        with_deep_stack((_strict_decoder if strict else _decoder).decode, text)
    except ValueError, RecursionError:
        return False
    return True


def parts(text: str) -> list[Part]:
    """Return the members of a JSON object or list in order, including repeated keys; `[]` for any other text."""
    if not text.lstrip().startswith(("{", "[")) or not is_json(text):
        return []
    return [Part(json.loads(key) if key else "", value) for key, value in with_deep_stack(_items, text)]


def items_of_list(text: str) -> Iterator[tuple[int, int]]:
    """Return where each item begins and ends in text that begins with `[`. Only one item is in memory at a time.

    Raises:
        ValueError: The text turns out not to be a JSON list.
        RecursionError: An item is nested too deeply.
    """
    members = _members(text, partial(with_deep_stack, _decoder.raw_decode))
    return ((start, end) for _, start, end in members)


def laid_out(text: str, width: int = 0) -> str:
    """Pretty-print JSON text. Text that is not JSON, or already has line breaks, is returned unchanged.

    A list or object that fits within `width` characters stays on one line.
    """
    if "\n" in text or not is_json(text):
        return text
    try:
        return _laid_out(text.strip(), width, "")
    except RecursionError:
        return text


def on_a_line(text: str) -> str:
    """Return JSON text with its line breaks replaced by spaces; other text as it is."""
    return _LINE_BREAK.sub(" ", text) if "\n" in text and is_json(text) else text


def _items(text: str) -> list[tuple[str, str]]:
    """Return keys and values of an object or a list as they are stored; the keys of a list are empty."""
    return [(key, text[start:end]) for key, start, end in _members(text, _decoder.raw_decode)]


def _members(text: str, scan: Callable[[str, int], tuple[Any, int]]) -> Iterator[tuple[str, int, int]]:
    """Yield the key of each member of an object or a list, and where its value begins and ends."""
    opening = _next(text, 0)
    closing = "}" if text[opening] == "{" else "]"
    position = _next(text, opening + 1)
    has_more = not text.startswith(closing, position)
    while has_more:
        key = ""
        if closing == "}":
            key = text[position : scan(text, position)[1]]
            position = _next(text, _next(text, position + len(key)) + 1)
        end = scan(text, position)[1]
        yield key, position, end
        position = _next(text, end)
        if has_more := text.startswith(",", position):
            position = _next(text, position + 1)
    if text[position:].rstrip() != closing:
        raise ValueError("there is more text after the end of the list")


def _next(text: str, position: int) -> int:
    """Return the position of the next token."""
    spaces = _SPACES.match(text, position)
    return spaces.end() if spaces else position


def _laid_out(text: str, width: int, indent: str) -> str:
    if text[0] not in "[{" or len(indent) + len(text) <= width or not (items := _items(text)):
        return text
    inner = indent + "  "
    lines = [f"{inner}{key}{': ' if key else ''}{_laid_out(value, width, inner)}" for key, value in items]
    return text[0] + "\n" + ",\n".join(lines) + f"\n{indent}" + text[-1]


# --- documents ----------------------------------------------------------------------------------------------


class Stored(str):
    """Marks a string as JSON text from the store, which `to_json` inserts verbatim instead of quoting it."""

    __slots__ = ()


def embedded(text: str) -> str:
    """Prepare stored text for `to_json`, which will insert valid JSON verbatim and quote anything else."""
    return Stored(text) if is_json(text, strict=True) else text


def to_json(value: Any, encoding: str | None = None, *, indent: str = "") -> str:
    """Return a value as indented JSON text, with each `Stored` string inserted verbatim.

    Control characters, and characters that `encoding` cannot represent, are written as JSON escapes. `indent`
    is the indentation of every line after the first.
    """
    inner = indent + "  "
    if isinstance(value, Stored):
        return _NOT_PLAIN.sub(lambda match: _escape(match[0], encoding), value)
    if isinstance(value, dict) and value:
        lines = [
            f"{inner}{json.dumps(name)}: {to_json(item, encoding, indent=inner)}"
            for name, item in value.items()
        ]
        return "{\n" + ",\n".join(lines) + f"\n{indent}}}"
    if isinstance(value, list | tuple) and value:
        items = [inner + to_json(item, encoding, indent=inner) for item in value]
        return "[\n" + ",\n".join(items) + f"\n{indent}]"
    return json.dumps(value, allow_nan=False)


def _escape(character: str, encoding: str | None) -> str:
    if printable(character) == character and character.encode(encoding or "utf-8", "ignore"):
        return character
    return json.dumps(character)[1:-1]


# --- failure reasons ----------------------------------------------------------------------------------------


class Failure(NamedTuple):
    """The parts of a stored failure reason."""

    headline: str
    """The error's type and message, or "" if it has neither."""
    traceback: str
    rest: str
    """The remaining keys as JSON text, or the whole reason if it is not a JSON object."""


def failure(reason: str) -> Failure:
    """Split a stored failure reason into a decoded headline, a decoded traceback, and the remaining raw JSON."""
    found = parts(reason) if reason.lstrip().startswith("{") else []
    if not found:
        return Failure("", "", reason)
    texts: dict[str, str] = {}
    rest: list[str] = []
    for part in found:
        if part.name in ("type", "message", "traceback") and part.name not in texts:
            texts[part.name] = _text_of(part)
        else:
            rest.append(f"{json.dumps(part.name, ensure_ascii=False)}: {part.text}")
    headline = ": ".join(texts[name] for name in ("type", "message") if texts.get(name))
    return Failure(headline, texts.get("traceback", ""), f"{{{', '.join(rest)}}}" if rest else "")


def _text_of(part: Part) -> str:
    """Decode a JSON string, or a traceback that is a list of lines. Return other values as their JSON text."""
    if part.text.startswith('"'):
        return str(json.loads(part.text))
    if part.name == "traceback" and part.text.startswith("["):
        return "\n".join(map(_text_of, parts(part.text)))
    return "" if part.text == "null" else part.text
