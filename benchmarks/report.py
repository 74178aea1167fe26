"""The results as Markdown: one table, the rows that dura loses, and the machine."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.results import Results, RowResult, Series, Spread, ratios, spread
from benchmarks.row import Measure, Row, Unit
from benchmarks.rows import PUBLISHED, ROWS

_BEGIN, _END = "<!-- results -->", "<!-- end of results -->"
_WIDTH: Final = 120
_TIME_UNITS: Final = ((1.0, 1, "s"), (1e-3, 1e3, "ms"), (0.0, 1e6, "µs"))


@dataclass(frozen=True)
class Comparison:
    """A line of the table. What was not measured is None."""

    what: str
    unit: Unit
    ours: Spread | None
    other: str = ""
    theirs: Spread | None = None
    ratio: Spread | None = None

    @property
    def lost(self) -> bool:
        """Whether dura is worse at both quartiles, as the table rounds them."""
        if self.ratio is None:
            return False
        return round(self.ratio.high, 2) < 1 if self.unit == "rate" else round(self.ratio.low, 2) > 1


def report(results: Results) -> str:
    """The table of every row and measure in the results."""
    return _results_table(
        [
            line
            for row in ROWS.values()
            if row.id in results.rows
            for line in _comparisons(row, results.rows[row.id], len(row.measures))
        ]
    )


def publish(results: Results, page: Path) -> None:
    """Replace the part of the page between its two marks."""
    before, _, rest = page.read_text("utf-8").partition(_BEGIN)
    _, found, after = rest.partition(_END)
    if not found:
        raise ValueError(f"{page} has no marks {_BEGIN} and {_END}")
    page.write_text(f"{before}{_BEGIN}\n\n{_published(results)}\n\n{_END}{after}", "utf-8")


def _published(results: Results) -> str:
    rows = {row.id: results.rows[row.id] for row in PUBLISHED if row.id in results.rows}
    if not rows:
        return "No results yet: run `make bench`."
    lines = [
        line
        for name, result in rows.items()
        for line in _comparisons(ROWS[name], result, ROWS[name].published)
    ]
    parts = [_results_table(lines)]
    if losses := [_loss(line) for line in lines if line.lost]:
        parts += ["**Where dura loses:**", "\n".join(losses)]
    if missing := [f"`{row.id}`" for row in PUBLISHED if row.id not in rows]:
        parts.append(textwrap.fill(f"Not measured: {', '.join(missing)}.", _WIDTH))
    parts.append(textwrap.fill(_circumstances(results.machine, list(rows.values())), _WIDTH))
    return "\n\n".join(parts)


def _comparisons(row: Row, result: RowResult, measures: int) -> Iterator[Comparison]:
    ours, *peers = result.series
    for measure in row.measures[:measures]:
        what = ", ".join(filter(None, (row.title, measure.title)))
        mine = _values(ours, measure)
        others = [(measure.reference, ours.values(measure.reference))] if measure.reference else []
        others += [(peer.title, _values(peer, measure)) for peer in peers if not measure.only_ours]
        for title, theirs in others:
            yield Comparison(what, measure.unit, spread(mine), title, spread(theirs), ratios(mine, theirs))
        if not others:
            yield Comparison(what, measure.unit, spread(mine))


def _values(series: Series, measure: Measure) -> list[float | None]:
    values = series.values(measure.key)
    return [max((each for each in values if each is not None), default=None)] if measure.highest else values


def _results_table(lines: Sequence[Comparison]) -> str:
    cells, previous = [], None
    for line in lines:
        first = ["", ""] if line.what == previous else [line.what, _written(line.ours, line.unit)]
        other = [line.other, _written(line.theirs, line.unit) if line.other else ""]
        ratio = ["", ""]
        if line.ratio is not None:
            median, low, high = map(_figures, (line.ratio.median, line.ratio.low, line.ratio.high))
            ratio = [f"**{median}**" if line.lost else median, f"{low} to {high}"]
        cells.append(first + other + ratio)
        previous = line.what
    return _table(("What", "dura", "Against", "Its figure", "Ratio", "Quartiles"), cells, "lrlrrr")


def _loss(line: Comparison) -> str:
    assert line.ratio is not None
    how = {"rate": "the rate", "seconds": "as long as"}.get(line.unit, "as much as")
    return f"- {line.what}: {_figures(line.ratio.median)} times {how} with {line.other}."


def _circumstances(machine: dict[str, str], rows: Sequence[RowResult]) -> str:
    every = [series for row in rows for series in row.series]
    sqlite = rows[0].series[0].sqlite
    others = {
        f"{series.title.partition(',')[0]} on {series.sqlite}"
        for series in every
        if series.sqlite not in ("", sqlite)
    }
    return (
        f"Measured on {_listed({row.date for row in rows})} at commit {_listed({row.commit for row in rows})}, "
        f"in {_listed({str(len(series.rounds)) for series in every})} rounds, "
        f"with a load average of at most {max(row.load for row in rows):.1f}. "
        f"Machine: {'; '.join(machine.values())}. "
        f"SQLite alone commits one row in {_written(spread([row.commit_seconds for row in rows]), 'seconds')}. "
        f"Python {_listed({series.python for series in every})}; "
        f"SQLite {sqlite}{f' ({_listed(others)})' if others else ''}."
    )


def _listed(words: set[str]) -> str:
    ordered = sorted(words - {""}, key=lambda word: (len(word), word))
    return " and ".join(filter(None, [", ".join(ordered[:-1]), *ordered[-1:]]))


def _written(found: Spread | None, unit: Unit) -> str:
    """A median with its unit, to about three figures."""
    if found is None:
        return "failed"
    value = found.median
    match unit:
        case "rate":
            return f"{_figures(value)}/s"
        case "seconds":
            factor, name = next((factor, name) for least, factor, name in _TIME_UNITS if value >= least)
            return f"{_figures(value * factor)} {name}"
        case "bytes":
            return f"{_figures(value / 1e6)} MB"
        case "share":
            return f"{_figures(value * 100)} %"
        case "number":
            return _figures(value)


def _figures(value: float) -> str:
    if value >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def _table(header: Sequence[str], rows: Sequence[Sequence[str]], align: str) -> str:
    """A Markdown table whose columns line up in a terminal too."""
    lines = [tuple(header), *(tuple(row) for row in rows)]
    widths = [max(3, *(len(line[column]) for line in lines)) for column in range(len(header))]

    def drawn(line: Sequence[str]) -> str:
        cells = (
            text.rjust(width) if side == "r" else text.ljust(width)
            for text, width, side in zip(line, widths, align, strict=True)
        )
        return f"| {' | '.join(cells)} |"

    rule = (
        "-" * (width - 1) + ":" if side == "r" else "-" * width
        for width, side in zip(widths, align, strict=True)
    )
    return "\n".join([drawn(lines[0]), f"| {' | '.join(rule)} |", *(drawn(line) for line in lines[1:])])
