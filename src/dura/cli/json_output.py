"""Prints results as JSON, in the characters that standard output has."""

from __future__ import annotations

import sys
from typing import Any, Final

from dura.presentation.documents import escaped, written
from dura.presentation.text import json_lines

JSON_WIDTH: Final = 74
"""Objects and lists up to this width stay on one line."""


def say_json(document: Any) -> None:
    """Print the result as one JSON document."""
    print(written(document, sys.stdout.encoding))


def value_lines(text: str) -> list[str]:
    """A stored value laid out over printable lines, which together are JSON of the same value."""
    return json_lines(escaped(text, sys.stdout.encoding), JSON_WIDTH)
