"""Parses and formats amounts of memory, such as `500M`."""

from __future__ import annotations

import re
from fractions import Fraction
from typing import Final

_SIZE: Final = re.compile(
    r"([0-9]{1,18}(?:\.[0-9]{1,9})?) ?(?:([KMGT])(IB?|B)?|B)?", re.IGNORECASE | re.ASCII
)


def parse_size(text: str) -> int:
    """Parse a size such as `500M`, and return it in bytes.

    `500M` and `500MiB` use powers of 1024, as in Docker and systemd. `500MB` uses powers of 1000.

    Raises:
        ValueError: The text is not a size of at least one byte.
    """
    if found := _SIZE.fullmatch(text.strip().upper()):
        number, unit, suffix = found.groups()
        power = 0 if unit is None else 1 + "KMGT".index(unit)
        if size := int(Fraction(number) * (1000 if suffix == "B" else 1024) ** power):
            return int(size)
    raise ValueError(f"{text!r} is not a size such as 500M or 2G")


def memory_size(count: int) -> str:
    """Format bytes so that `parse_size` reads them: `512M`."""
    return f"{count}B" if count < 2**20 else f"{count / 2**20:.1f}".removesuffix(".0") + "M"
