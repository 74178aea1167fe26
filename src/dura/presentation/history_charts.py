"""Draws the charts of a history, one below the other, over one axis of time. Pure functions: no clock, no terminal."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import groupby
from typing import Final

from dura.presentation.cells import FAINT, Cell
from dura.presentation.history import Plot, plots
from dura.records import History
from dura.text.shown_time import in_zone

MARGIN: Final = 11
"""Cells before the first point, for the scales."""

POOL_START: Final = ("▲", "bold yellow")

_SOLID: Final = " ▁▂▃▄▅▆▇█"
_DOTTED: Final = " ⣀⣤⣶⣿"

_TICK_MINUTES: Final = (5, 10, 15, 30, 60, 120, 180, 360, 720, 1_440, 2_880)
_TICK_CELLS: Final = 8
"""The least distance between two times on the axis."""

_Sign = tuple[str, str]
"""A character and its style."""


@dataclass(frozen=True, slots=True)
class _Columns:
    """What the charts share."""

    points: Sequence[int]
    """The point that each column shows."""
    cursor: int | None
    lines: dict[int, _Sign]
    """By column: the vertical line that shows where there is no bar."""


def room_for_points(width: int) -> int:
    """How many columns a screen of this width has for the points."""
    return max(width - MARGIN - 1, 1)


def point_at(x: int, width: int, points: int) -> int | None:
    """The point that is drawn in a column of the screen; None beside the charts."""
    room = room_for_points(width)
    return (x - MARGIN) * points // room if 0 <= x - MARGIN < room else None


def charts(
    history: History, starts: Collection[int], cursor: int | None, width: int, height: int
) -> list[Cell]:
    """The lines of the four charts and their axis.

    Args:
        history: What to draw.
        starts: The points in which pools started.
        cursor: The point whose values the titles give; None for those of the whole period.
        width: Of a line.
        height: The most lines.
    """
    room, count = room_for_points(width), len(history.points)

    def middle(point: int) -> int:
        return (2 * point + 1) * room // (2 * count)

    marks = [middle(point) for point in starts]
    lines = dict.fromkeys(marks, ("┊", "yellow"))
    if cursor is not None:
        lines[middle(cursor)] = ("│", "bold")
    columns = _Columns([(2 * column + 1) * count // (2 * room) for column in range(room)], cursor, lines)
    drawn = plots(history, history.total if cursor is None else history.points[cursor])
    each, spare = divmod(max(height - 2, len(drawn)), len(drawn))
    gap = int(each > 6)
    found: list[Cell] = []
    for place, plot in enumerate(drawn):
        found += [()] * gap
        found.append(((f" {plot.title}".ljust(MARGIN - 2), "bold"), *plot.reading))
        found += _bars(plot, columns, each - 1 - gap + (place < spare))
    return [*found, *_axis(history, columns, marks)]


def _bars(plot: Plot, columns: _Columns, height: int) -> Iterator[Cell]:
    """The lines of a chart with its scale, the top one first."""
    labels = {0: "0", height - 1: plot.label(plot.top)}
    if height >= 6:
        labels[(height - 1) // 2] = plot.label(plot.top / 2)
    for level in reversed(range(height)):
        label = f"{labels[level]} ┤" if level in labels else "│"
        signs = []
        for column, point in enumerate(columns.points):
            sign, style = _sign(plot, point, level, height)
            if sign in " ·" and column in columns.lines:
                sign, style = columns.lines[column]
            elif point == columns.cursor and sign != " ":
                style = "bold"
            signs.append((sign, style))
        yield ((label.rjust(MARGIN)[-MARGIN:], FAINT), *_joined(signs))


def _sign(plot: Plot, point: int, level: int, height: int) -> _Sign:
    solid, dotted = plot.solid[point], plot.dotted[point] if plot.dotted else 0.0
    if solid is None:
        return (" ", "") if level else ("·", FAINT)
    front, behind = (
        _part(value / plot.top * height, level, len(signs) - 1)
        for value, signs in ((solid, _SOLID), (dotted, _DOTTED))
    )
    if front:
        # A sliver must not hide a far larger value that ends in the same line. That value takes the sliver's colour.
        goes_on = level + 1 < height and _part(dotted / plot.top * height, level + 1, len(_DOTTED) - 1)
        hides = 2 * solid < dotted and front < behind and not goes_on
        return _DOTTED[behind] if hides else _SOLID[front], plot.style
    if level == height - 1 and dotted > plot.top * 1.01:
        return "↑", plot.dotted_style
    return (_DOTTED[behind], plot.dotted_style) if behind and dotted > solid else (" ", "")


def _part(lines: float, level: int, steps: int) -> int:
    """How many steps of a line a bar fills. A value that is not zero is never invisible."""
    filled = max(round(lines * steps), 1) if lines else 0
    return min(max(filled - level * steps, 0), steps)


def _axis(history: History, columns: _Columns, marks: Collection[int]) -> list[Cell]:
    """The axis with the starts of pools, and the times below it."""
    room = len(columns.points)
    line, times = [("─", FAINT)] * room, ""
    for column, label in _ticks(history.total.began_at, history.total.ended_at, room):
        line[column] = ("┬", FAINT)
        start = MARGIN + column - len(label) // 2
        if len(times) < start <= MARGIN + room + 1 - len(label):
            times = times.ljust(start) + label
    for column in marks:
        line[column] = POOL_START
    for column, point in enumerate(columns.points):
        if point == columns.cursor:
            line[column] = (line[column][0], "bold reverse")
    return [(("└".rjust(MARGIN), FAINT), *_joined(line)), ((times, FAINT),)]


def _ticks(start: datetime, end: datetime, room: int) -> Iterator[tuple[int, str]]:
    """Round times in the zone that is shown, each with its column."""
    minutes = (end - start) / timedelta(minutes=1)
    every = next((each for each in _TICK_MINUTES if each / minutes * room >= _TICK_CELLS), _TICK_MINUTES[-1])
    # Zones differ from UTC by quarters of an hour.
    step = min(every, 15) if every % 15 == 0 else 5
    first = -start.minute % step
    for offset in range(first, round(minutes), step):
        moment = in_zone(start + timedelta(minutes=offset))
        of_day = 60 * moment.hour + moment.minute
        if (1_440 * moment.toordinal() + of_day) % every == 0:
            yield int(offset / minutes * room), f"{moment:%H:%M}" if of_day else f"{moment:%a} {moment.day}"


def _joined(signs: Sequence[_Sign]) -> Cell:
    return tuple(
        ("".join(sign for sign, _ in alike), style) for style, alike in groupby(signs, lambda each: each[1])
    )
