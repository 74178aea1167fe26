"""The bar chart at the top of docs/benchmarks.md, as SVG."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from html import escape
from typing import Final

from benchmarks.results import Outcome

_WIDTH: Final = 900
_MARGIN: Final = 20
_TOP: Final = 72
_BAR_PITCH: Final = 44
_PLOT_LEFT, _PLOT_RIGHT = 430, 860
_INK, _FAINT_INK, _GRID = "#1f2328", "#59636e", "#d8dee4"
_COLOURS: Final = {"better": "#0969da", "tie": "#818b98", "worse": "#bc4c00"}


@dataclass(frozen=True)
class Bar:
    """One comparison."""

    title: str
    figures: str
    """The line below the title."""
    speedup: float | None
    """How many times better dura is: below 1 if it is worse, and None if the measurement failed."""
    outcome: Outcome | None
    label: str


def chart(bars: Sequence[Bar], note: str) -> str:
    """Bars that begin at "equal", on a logarithmic scale, so that twice as fast is as long as twice as slow."""
    powers = [math.log2(bar.speedup) for bar in bars if bar.speedup]
    least, most = math.floor(min([-1, *powers])), math.ceil(max([1, *powers]))
    bottom = _TOP + len(bars) * _BAR_PITCH

    def x_of(power: float) -> float:
        return _PLOT_LEFT + (power - least) / (most - least) * (_PLOT_RIGHT - _PLOT_LEFT)

    equal = x_of(0)
    parts = [
        _text(_MARGIN, 32, "How many times better or worse dura is", size=18, weight="bold"),
        _text(equal - 8, _TOP - 10, "dura is worse", colour=_COLOURS["worse"], anchor="end"),
        _text(equal + 8, _TOP - 10, "dura is better", colour=_COLOURS["better"]),
    ]
    for power in range(least, most + 1):
        x = x_of(power)
        tick = f"{2 ** abs(power)}\N{MULTIPLICATION SIGN}" if power else "equal"
        parts += [
            f'<path d="M{x:.1f} {_TOP}V{bottom}" stroke="{_GRID if power else _INK}"/>',
            _text(x, bottom + 18, tick, colour=_FAINT_INK, anchor="middle"),
        ]
    for number, bar in enumerate(bars):
        y = _TOP + number * _BAR_PITCH
        parts += [
            _text(_MARGIN, y + 19, bar.title, size=14),
            _text(_MARGIN, y + 35, bar.figures, size=12, colour=_FAINT_INK),
        ]
        end = equal
        if bar.speedup and bar.outcome:
            end = x_of(math.log2(bar.speedup))
            parts.append(
                f'<rect x="{min(end, equal):.1f}" y="{y + 11}" width="{max(abs(end - equal), 2):.1f}" '
                f'height="22" fill="{_COLOURS[bar.outcome]}"/>'
            )
        if end - equal > 130:  # There may be no room beside a long bar.
            parts.append(_text(end - 8, y + 27, bar.label, colour="#ffffff", anchor="end"))
        else:
            parts.append(_text(max(end, equal) + 8, y + 27, bar.label))
    scale = "Logarithmic scale: each line doubles the factor."
    parts += [
        _text((_PLOT_LEFT + _PLOT_RIGHT) / 2, bottom + 38, scale, colour=_FAINT_INK, anchor="middle"),
        _text(_MARGIN, bottom + 62, note, size=12, colour=_FAINT_INK),
    ]
    height = bottom + 78
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{height}" '
            f'viewBox="0 0 {_WIDTH} {height}" font-family="Helvetica, Arial, sans-serif">',
            f'<rect width="{_WIDTH}" height="{height}" fill="#ffffff"/>',
            *parts,
            "</svg>\n",
        ]
    )


def _text(
    x: float,
    y: float,
    text: str,
    *,
    size: int = 13,
    colour: str = _INK,
    anchor: str = "start",
    weight: str = "normal",
) -> str:
    return (
        f'<text x="{x:.1f}" y="{y}" font-size="{size}" font-weight="{weight}" fill="{colour}" '
        f'text-anchor="{anchor}">{escape(text)}</text>'
    )
