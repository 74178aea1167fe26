"""Helpers that format values as short text, and cut text to a width in terminal cells."""

from __future__ import annotations

from rich.cells import cell_len, set_cell_size

from dura.presentation.clipping import clip, told_apart
from dura.presentation.text import (
    ago,
    at,
    at_with_zone,
    bar,
    failure_lines,
    is_cut,
    json_line,
    json_lines,
    rate,
    whole_duration,
)
from dura.text.display import number, plural, printable, printable_lines, short_id, size
from dura.text.shown_time import date_and_time

__all__ = [
    "ago",
    "at",
    "at_with_zone",
    "bar",
    "clip",
    "clip_middle",
    "date_and_time",
    "failure_lines",
    "is_cut",
    "json_line",
    "json_lines",
    "number",
    "plural",
    "printable",
    "printable_lines",
    "rate",
    "short_id",
    "size",
    "told_apart",
    "whole_duration",
]


def clip_middle(text: str, width: int) -> str:
    """Cut text to `width` cells in its middle, so that both ends of a path can be read."""
    if cell_len(text) <= width or width < 5:
        return clip(text, width)
    head = (width - 1) // 3
    # Slice first, so that the loop is fast for long texts. The factor 4 allows for zero-width characters.
    tail = text[-4 * width :]
    while cell_len(tail) > width - 1 - head:
        tail = tail[1:]
    return set_cell_size(text, head).rstrip() + "…" + tail
