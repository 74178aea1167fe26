"""Divides the overview's height among its tables and its chart, which are called its "parts".

A part that would be too small to read gets no lines.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

CHART_LINES: Final = 11

_ALL: Final = 10_000

_STAGES: Final = (
    ("problems", 9), ("names", 4), ("due", 3), ("problems", 12), ("due", 4), ("names", 7), ("problems", 24),
    ("chart", _ALL), ("due", 6), ("names", 9), ("changes", 4), ("names", 13), ("due", 9), ("changes", 7),
    ("problems", _ALL), ("names", _ALL), ("due", 14), ("changes", 12), ("due", _ALL), ("changes", _ALL),
    ("remedy", _ALL),
)  # fmt: skip
"""The order in which lines are given out. Each pair lets one part grow to that many lines.

The lines of `remedy` are blank, so they come last.
"""

_MIN_PART_LINES: Final = {
    "problems": 2,
    "names": 4,
    "due": 3,
    "changes": 3,
    "chart": CHART_LINES,
    "remedy": 1,
}
"""The minimum height of each part, unless it needs fewer lines. If that does not fit, it gets no lines."""

_FOCUSED_LINES: Final = 8
"""The number of lines reserved for the focused table, if it would otherwise get hardly any."""


def lay_out(
    lines: int, needs: Mapping[str, int], *, wide: bool, framed: bool = False, focused: str = ""
) -> dict[str, int]:
    """Return the number of lines that each part of the overview gets.

    Args:
        lines: The available height.
        needs: The number of lines that each part needs to show everything. The entry `remedy` is the extra
            height that the table of problems would need for its longest remedy.
        wide: Whether `due` and `changes` are beside `names`, and not above and below it.
        framed: Whether each part that is shown takes one more line, for the lower edge of its frame.
        focused: The name of the focused table. If it would get hardly any lines, the other parts shrink.
    """
    given = _share(lines, needs, _STAGES, wide=wide, framed=framed)
    if needs.get(focused) and given[focused] < min(needs[focused], _MIN_PART_LINES[focused] + 1):
        return _share(lines, needs, ((focused, _FOCUSED_LINES), *_STAGES), wide=wide, framed=framed)
    return given


def lines_used(given: Mapping[str, int], *, wide: bool, framed: bool = False) -> int:
    """Return the total height of the overview if each part has the `given` number of lines."""
    heights = heights_of(given, framed=framed)
    beside = heights["due"] + heights["changes"]
    tables = max(heights["names"], beside) if wide else heights["names"] + beside
    return heights["problems"] + heights["chart"] + tables


def heights_of(given: Mapping[str, int], *, framed: bool) -> dict[str, int]:
    """Return the height of each part's widget. The table of problems also gets the lines given to `remedy`."""
    heights = {**given, "problems": given["problems"] + given["remedy"]}
    del heights["remedy"]
    return {part: height + 1 if framed and height else height for part, height in heights.items()}


def stretched(heights: Mapping[str, int], lines: int, *, wide: bool) -> dict[str, int]:
    """Give the spare lines to the lowest table of each column, so that the frames end in the last line."""
    result = dict(heights)
    room = lines - heights["problems"] - heights["chart"]
    for column in (("names",), ("due", "changes")) if wide else (("due", "names", "changes"),):
        if shown := [part for part in column if heights[part]]:
            result[shown[-1]] += room - sum(heights[part] for part in shown)
    return result


def _share(
    lines: int, needs: Mapping[str, int], stages: tuple[tuple[str, int], ...], *, wide: bool, framed: bool
) -> dict[str, int]:
    given = dict.fromkeys(needs, 0)
    for part, most in stages:
        wanted = min(most, needs[part])
        fitting = wanted - max(lines_used(given | {part: wanted}, wide=wide, framed=framed) - lines, 0)
        if fitting >= min(_MIN_PART_LINES[part], needs[part]):
            given[part] = max(given[part], fitting)
    return given
