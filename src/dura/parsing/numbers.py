"""Parses numbers, sizes and booleans as people write them: `1.234,50`, `1 234`, `500M`, `yes`, `FALSCH`."""

import re
from decimal import Decimal, InvalidOperation
from typing import Final

_MAX_DIGITS: Final = 4_300
"""Python's default limit on the digits of an integer that is converted from or to a string."""

_GROUPED: Final = r"""(?x)
    (?P<sign> [-+]? )
    (?P<whole> [1-9]\d{0,2} (?P<mark> [,.'\u2019\x20\xa0\u2009\u202f] ) (?: \d{3} (?P=mark) )* \d{3}
             | [1-9]\d? (?: ,\d\d )+ ,\d{3} (?!,)  # As in India.
             | \d* )
    (?: (?! (?P=mark) ) [.,] (?P<fraction> \d+ ) )?
"""

_SIZE: Final = r"([0-9]{1,18})(?:\.([0-9]{1,9}))? ?(?:([KMGT])(IB?|B)?|B)?"

_EXACT: Final = {"yes": True, "y": True, "true": True, "no": False, "n": False, "false": False}

# A spreadsheet saves booleans in the language of its user, and pandas writes 1.0 in a column that has gaps.
_ALL: Final = {
    **_EXACT,
    **dict.fromkeys(("on", "t", "1", "1.0", "wahr", "vrai", "verdadero", "verdadeiro", "vero", "waar"), True),
    **dict.fromkeys(("off", "f", "0", "0.0", "falsch", "faux", "falso", "onwaar"), False),
}


class ReadingError(ValueError):
    """A text looks like a value, but is impossible or ambiguous. The message says why."""


class AmbiguousError(ReadingError):
    """A text has several possible meanings, which the message lists."""


def parse_number(text: str) -> Decimal:
    """Read a finite number, with all its digits. A single dot is always the decimal point.

    Raises:
        AmbiguousError: A single comma stands before three digits, as in `1,234`.
        ValueError: The text is not a number.
    """
    bare = _bare(text)
    if re.fullmatch(r"[-+]?[1-9]\d{0,2},\d{3}", bare):
        raise _ambiguous(bare, bare.replace(",", "."))
    return _read(bare)


def parse_integer(text: str) -> int:
    """Read a whole number. A comma before three digits separates thousands, as dura prints them.

    Raises:
        AmbiguousError: A single dot stands before three digits, as in `1.000`.
        ValueError: The text is not a whole number.
    """
    bare = _bare(text)
    if re.fullmatch(r"[-+]?[1-9]\d{0,2}\.\d{3}", bare):
        raise _ambiguous(bare, bare)
    value = _read(bare)
    if value.adjusted() >= _MAX_DIGITS or value != value.to_integral_value():
        raise ValueError(f"{text!r} is not a whole number")
    return int(value)


def _bare(text: str) -> str:
    return text.strip().replace("\N{MINUS SIGN}", "-")


def _ambiguous(text: str, fraction: str) -> AmbiguousError:
    whole, fraction = fraction.replace(".", ""), fraction.rstrip("0").rstrip(".")
    return AmbiguousError(f"{text!r} can mean {whole} or {fraction}: write the one that you mean")


def _read(text: str) -> Decimal:
    plain = text
    is_plain = re.fullmatch(r"[-+]?\d+\.\d+", text)
    if not is_plain and (found := re.fullmatch(_GROUPED, text)):
        fraction = f".{found['fraction']}" if found["fraction"] else ""
        plain = found["sign"] + re.sub(r"\D", "", found["whole"]) + fraction
    try:
        if (value := Decimal(plain)).is_finite():
            return value
    except InvalidOperation:
        pass
    raise ValueError(f"{text!r} is not a number")


def parse_size(text: str) -> int:
    """Parse a size such as `500M`, and return it in bytes.

    `500M` and `500MiB` use powers of 1024, as in Docker and systemd. `500MB` uses powers of 1000.

    Raises:
        ValueError: The text is not a size of at least one byte.
    """
    if found := re.fullmatch(_SIZE, text.strip().upper()):
        whole, fraction, unit, suffix = found.groups("")
        factor = (1000 if suffix == "B" else 1024) ** ("", "K", "M", "G", "T").index(unit)
        if size := int(whole + fraction) * factor // 10 ** len(fraction):
            return int(size)
    raise ValueError(f"{text!r} is not a size such as 500M or 2G")


def memory_size(count: int) -> str:
    """Format bytes so that `parse_size` reads them: `512M`."""
    return f"{count}B" if count < 2**20 else f"{count / 2**20:.1f}".removesuffix(".0") + "M"


def parse_boolean(text: str, *, exact: bool = False) -> bool:
    """Read a boolean, in any letter case.

    Args:
        text: The text.
        exact: Accept only `yes`, `y`, `true` and their opposites, because the text may also be a value of another type.

    Raises:
        ValueError: The text is not a boolean.
    """
    found = (_EXACT if exact else _ALL).get(text.strip().lower())
    if found is None:
        raise ValueError(f"{text!r} is neither yes nor no")
    return found


def is_boolean(text: str) -> bool:
    """Return whether `parse_boolean` reads the text."""
    return text.strip().lower() in _ALL
