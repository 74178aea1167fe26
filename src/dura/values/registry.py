"""The types that an application has registered, and what they are stored as."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple


class Conversion(NamedTuple):
    """The application's functions for a type."""

    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]


registered: Final[dict[type, Conversion]] = {}
