"""Extracts the line of a function's docstring that dura shows to operators."""

from __future__ import annotations

import inspect
from typing import Final

_MAX_SUMMARY_CHARS: Final = 200


def first_line(function: object) -> str:
    """The first line of a function's docstring."""
    text = inspect.getdoc(function) if inspect.isroutine(function) else None
    return (text or "").partition("\n")[0][:_MAX_SUMMARY_CHARS]
