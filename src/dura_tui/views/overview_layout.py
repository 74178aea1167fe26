"""Shares the lines of the overview among its parts. A part that would be too small to read gets none."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

CHART_LINES: Final = 11

_ALL: Final = 10_000

_STAGES: Final = (
    ("problems", 9), ("names", 4), ("due", 3), ("problems", 12), ("due", 4), ("names", 7), ("problems", 24), ("remedy", _ALL),
    ("chart", _ALL), ("due", 6), ("names", 9), ("changes", 4), ("names", 13), ("due", 9), ("changes", 7), ("problems", _ALL),
    ("names", _ALL), ("due", 14), ("changes", 12), ("due", _ALL), ("changes", _ALL),
)  # fmt: skip
"""The order in which lines are given out. Each pair lets one part grow to that many lines."""

_LEAST: Final = {"problems": 2, "names": 4, "due": 3, "changes": 3, "chart": CHART_LINES, "remedy": 1}
"""The minimum height of each part, unless it needs fewer lines. If that does not fit, it gets no lines."""

_FOCUSED_LINES: Final = 8
"""How many lines the focused table gets first, if it would otherwise have hardly any."""


def lay_out(lines: int, needs: Mapping[str, int], *, wide: bool, focused: str = "") -> dict[str, int]:
    """Return the lines of each part.

    Args:
        lines: The room.
        needs: The lines with which each part shows all that it has. `remedy` stands for further lines of the problems,
            with which the longest remedy hides none of them.
        wide: Whether `due` and `changes` are beside `names`, and not above and below it.
        focused: The table that has the keys. If it has hardly any room, the others give way.
    """
    given = _share(lines, needs, _STAGES, wide=wide)
    if needs.get(focused) and given[focused] < min(needs[focused], _LEAST[focused] + 1):
        return _share(lines, needs, ((focused, _FOCUSED_LINES), *_STAGES), wide=wide)
    return given


def lines_used(given: Mapping[str, int], *, wide: bool) -> int:
    """The height of all parts together."""
    beside = given["due"] + given["changes"]
    tables = max(given["names"], beside) if wide else given["names"] + beside
    return given["problems"] + given["remedy"] + given["chart"] + tables


def _share(
    lines: int, needs: Mapping[str, int], stages: tuple[tuple[str, int], ...], *, wide: bool
) -> dict[str, int]:
    given = dict.fromkeys(needs, 0)
    for part, most in stages:
        wanted = min(most, needs[part])
        fitting = wanted - max(lines_used(given | {part: wanted}, wide=wide) - lines, 0)
        if fitting >= min(_LEAST[part], needs[part]):
            given[part] = max(given[part], fitting)
    return given
