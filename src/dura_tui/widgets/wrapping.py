"""Wraps and splits lines of styled text."""

from typing import Final

from rich.cells import cell_len

from dura.monitor.format.cells import Cell, plain

_NEAR: Final = 0.7
"""A line is wrapped at its last space only if that space lies beyond this fraction of the line's length."""


def wrap(line: Cell, width: int, *, by_words: bool = False) -> list[Cell]:
    """Wrap a line into lines of at most `width` cells, breaking after a space if one is near the end.

    With `by_words`, a line breaks within a word only if it has no space.
    """
    text, places = plain(line), [0]
    while (end := _line_end(text, places[-1], width, 0 if by_words else _NEAR)) < len(text):
        places.append(end)
    return split(line, places[1:])


def _line_end(text: str, start: int, width: int, near: float) -> int:
    head = text[start : start + width]
    while cell_len(head) > width and len(head) > 1:
        head = head[:-1]
    end, space = start + len(head), head.rfind(" ") + 1
    is_near = space > near * len(head) and head[:space].strip()
    return start + space if is_near and end < len(text) else end


def split(line: Cell, places: list[int]) -> list[Cell]:
    """Split a styled line at these character offsets, keeping the styles."""
    parts: list[list[tuple[str, str]]] = [[]]
    start = 0
    for text, style in line:
        end = start + len(text)
        while len(parts) <= len(places) and places[len(parts) - 1] <= end:
            place = places[len(parts) - 1]
            parts[-1].append((text[: place - start], style))
            parts.append([])
            text, start = text[place - start :], place
        parts[-1].append((text, style))
        start = end
    return [tuple(piece for piece in part if piece[0]) for part in parts]
