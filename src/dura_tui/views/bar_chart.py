"""Bar charts of completed tasks and failed attempts: a large one with axes, and a one-line sparkline."""

from collections.abc import Sequence
from math import ceil
from typing import Final

from rich.text import Text
from textual.widget import Widget

from dura.monitor.format.cells import FAINT, Cell, cell, settled_bars
from dura.monitor.format.format_values import compact
from dura.monitor.format.print_tables import lines
from dura.monitor.store_summary import settled, settled_counts
from dura.parsing.durations import duration
from dura.records import Throughput
from dura.records.monitor.queries import Period
from dura_tui.widgets.live_table import set_title

PERIODS: Final[dict[Period, str]] = {"10m": "10 minutes", "1h": "1 hour", "24h": "24 hours"}
"""The label of each period that the chart can show."""

_HALVES: Final[dict[Period, str]] = {"10m": "5 minutes", "1h": "30 minutes", "24h": "12 hours"}


_LABEL: Final = 15
"""The width, in terminal cells, of the scale to the left of the bars."""

_SMALL_BARS: Final = 10

_LEGEND: Final = {"green": "done", "red": "failed", "yellow": "some failed"}


def has_bars(throughput: Throughput | None) -> bool:
    """Whether any task completed or any attempt failed in the period, so that the chart would have bars."""
    return throughput is not None and any((*throughput.completed, *throughput.failed))


def small_chart(throughput: Throughput | None, period: Period) -> Cell:
    """Return a sparkline with totals, such as `▁▂▁▁▃▁▁█▁▂ last 10m: 187 done  2 failed attempts`."""
    if throughput is None:
        return ()
    [bars] = settled_bars(_fit(throughput.completed, _SMALL_BARS), _fit(throughput.failed, _SMALL_BARS), 1)
    # The chart is drawn within a table's title rule, where an empty bar would leave a hole.
    filled = [(piece, style) for text, style in bars for piece in text] if has_bars(throughput) else []
    shown = (("▁", FAINT) if piece == " " else (piece, style) for piece, style in filled)
    done, failures = settled_counts(throughput)
    failed = (f"  {failures}", "red") if any(throughput.failed) else ("", FAINT)
    return (*shown, (f"{' ' if filled else ''}last {period}:", FAINT), (f" {done}", ""), failed)


class Chart(Widget):
    """A bar chart of the completed tasks and failed attempts in a period that ends now."""

    _shown: tuple[Throughput | None, Period] = (None, "10m")

    def put(self, throughput: Throughput | None, period: Period) -> None:
        if (throughput, period) != self._shown:
            self._shown = throughput, period
            self.refresh()
        set_title(self, cell("Throughput", "bold"), settled(throughput) if throughput else ())

    def render(self) -> Text:
        (throughput, period), (width, height) = self._shown, self.size
        return lines(
            _with_axes(throughput, period, width, height) if throughput and width > _LABEL + 1 else []
        )


def _with_axes(throughput: Throughput, period: Period, width: int, height: int) -> list[Cell]:
    """Return the lines of the chart: the bars with a scale on the left, and the time axis below."""
    room = width - _LABEL - 1
    completed, failed = _fit(throughput.completed, room), _fit(throughput.failed, room)
    bars = settled_bars(completed, failed, height - 2)
    shown = len(completed)
    # Compute the time that one bar covers. A narrow chart sums several buckets per bar, and a wide chart
    # repeats a bucket in several bars.
    seconds = throughput.bucket_seconds * max(ceil(len(throughput.completed) / room), 1)
    span = duration(seconds).removesuffix(" 00s").removesuffix(" 00m")
    pairs = zip(completed, failed, strict=True)
    peak = max((good + bad for good, bad in pairs if good is not None and bad is not None), default=0)
    drawn: list[Cell] = []
    for place, bar in enumerate(bars):
        label = f"{compact(peak)} in {span} ┤" if place == 0 and peak else "│"
        drawn.append(((label.rjust(_LABEL), FAINT), *bar))
    drawn.append((("0 └".rjust(_LABEL), FAINT), *_axis(bars, shown)))
    times = f"{PERIODS[period]} ago"
    if shown >= 3 * len(times):
        half = f"{_HALVES[period]} ago"
        times += half.center(shown - len(times) - len("now"))
    drawn.append(((" " * _LABEL + times + "now".rjust(shown - len(times)), FAINT),))
    return drawn


def _axis(bars: Sequence[Cell], width: int) -> Cell:
    """Return the horizontal axis below the bars, with a legend of their colours if it fits."""
    used = {style for bar in bars for _, style in bar}
    legend = [
        piece
        for style, word in _LEGEND.items()
        if style in used
        for piece in ((" ■", style), (f" {word} ", FAINT))
    ]
    rest = width - sum(len(text) for text, _ in legend) - 1
    return (("─" * rest, FAINT), *legend, ("─", FAINT)) if rest > 0 else (("─" * width, FAINT),)


def _fit(values: Sequence[int | None], width: int) -> list[int | None]:
    """Resample the values to at most `width` columns, by repeating values or by summing adjacent ones."""
    if not values or width < 1:
        return []
    if width >= len(values):
        return [values[column * len(values) // width] for column in range(width)]
    group = max(ceil(len(values) / width), 1)
    first = len(values) % group
    chunks = [values[:first]] if first else []
    chunks += [values[start : start + group] for start in range(first, len(values), group)]
    return [_total(chunk) for chunk in chunks]


def _total(chunk: Sequence[int | None]) -> int | None:
    known = [value for value in chunk if value is not None]
    return sum(known) if known else None
