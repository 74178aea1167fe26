"""The results as Markdown: a chart of the main rows, all rows, and where they were measured."""

import math
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from benchmarks.chart import Bar, chart
from benchmarks.results import NOISE, Outcome, Results, RowResult, Series, Spread, outcome, ratios, spread
from benchmarks.row import Measure, Row, Unit
from benchmarks.rows import HEADLINES, PUBLISHED, ROWS
from benchmarks.systems import RELEASE

CHART: Final = "figures/benchmarks.svg"
"""Relative to the page."""

DETAILS: Final = "../benchmarks/README.md"
"""The page with all rows, relative to the page with the main ones."""

_WIDTH: Final = 120
_TIME_UNITS: Final = ((1.0, 1, "s"), (1e-3, 1e3, "ms"), (-math.inf, 1e6, "µs"))


@dataclass(frozen=True)
class Comparison:
    """A line of the table. What was not measured is None."""

    what: str
    unit: Unit
    ours: Spread | None
    other: str = ""
    theirs: Spread | None = None
    ratio: Spread | None = None
    other_product: bool = False
    """Whether `other` is neither dura in another situation nor an earlier release."""
    is_gain: bool = False
    """See `Measure.is_gain`."""

    @property
    def more_is_better(self) -> bool:
        """Whether a higher figure is the better one."""
        return self.unit == "rate" or self.is_gain

    @property
    def outcome(self) -> Outcome | None:
        """Whether dura is better or worse than the other, or within the noise."""
        return outcome(self.ratio, more_is_better=self.more_is_better) if self.ratio else None

    @property
    def speedup(self) -> float | None:
        """How many times better dura is; below 1 if it is worse."""
        if self.ratio is None or not self.ratio.median:
            return None
        return self.ratio.median if self.more_is_better else 1 / self.ratio.median


def report(results: Results) -> str:
    """The table of every row and measure in the results."""
    return _results_table(
        [
            line
            for row in ROWS.values()
            if row.id in results.rows
            for line in _comparisons(row, results.rows[row.id], row.measures)
        ]
    )


def publish(results: Results, page: Path) -> None:
    """Replace the marked parts of the page and of its details, and write its chart."""
    rows = {row.id: results.rows[row.id] for row in PUBLISHED if row.id in results.rows}
    details = page.parent / DETAILS
    if not rows:
        for file, mark in ((page, "summary"), (page, "losses"), (details, "results")):
            _replace_part(file, mark, "No results yet: run `make bench`.")
        return
    headlines = list(_headlines(rows))
    _replace_part(page, "summary", _summary(list(rows.values())))
    _replace_part(page, "losses", _losses(rows))
    _replace_part(details, "results", _details(rows))
    figure = page.parent / CHART
    figure.parent.mkdir(exist_ok=True)
    figure.write_text(chart([_bar(line) for line in headlines], _origin(list(rows.values()))), "utf-8")


def _replace_part(page: Path, mark: str, part: str) -> None:
    before, begin, rest = page.read_text("utf-8").partition(f"<!-- {mark} -->")
    _, end, after = rest.partition(f"<!-- end of {mark} -->")
    if not end:
        raise ValueError(f"{page} has no marks <!-- {mark} --> and <!-- end of {mark} -->")
    page.write_text(f"{before}{begin}\n\n{part}\n\n{end}{after}", "utf-8")


def _headlines(rows: dict[str, RowResult]) -> Iterator[Comparison]:
    """Each one's comparison with the best other product, or with dura itself if its row has none."""
    for headline, title in HEADLINES.items():
        name, _, key = headline.partition(":")
        if name in rows:
            measure = next(each for each in ROWS[name].measures if key in ("", each.key))
            lines = list(_comparisons(ROWS[name], rows[name], [measure]))
            lines = [line for line in lines if line.other_product] or lines
            yield replace(min(lines, key=lambda line: line.speedup or math.inf), what=title)


def _in_words(line: Comparison) -> str:
    if line.speedup is None:
        return "no comparison"
    if line.outcome == "tie":
        return "tie"
    better, worse = ("smaller", "larger") if line.unit == "bytes" else ("faster", "slower")
    if line.outcome == "better":
        return f"{line.speedup:.1f} times {better}"
    return f"{1 / line.speedup:.1f} times {worse}"


def _bar(line: Comparison) -> Bar:
    figures = f"dura: {_written(line.ours, line.unit)}"
    if line.other:
        figures += f" \N{MIDDLE DOT} {line.other}: {_written(line.theirs, line.unit)}"
    return Bar(line.what, figures, line.speedup, line.outcome, _in_words(line))


def _summary(rows: Sequence[RowResult]) -> str:
    origin = _origin(rows)
    if len({_machine(row) for row in rows}) > 1:
        origin += " Compare the two figures within a row, but not the figures of different rows."
    else:
        origin += f" The machine was: {_machine(rows[0])}."
    return f"![A bar chart of the main results]({CHART})\n\n{_paragraph(origin)}"


def _origin(rows: Sequence[RowResult]) -> str:
    commits = {row.commit for row in rows}
    code = f"{len(commits)} different commits" if len(commits) > 1 else f"commit {rows[0].commit}"
    machines = "more than one machine" if len({_machine(row) for row in rows}) > 1 else "one machine"
    dura = f"dura {_listed({row.version for row in rows})}".strip()
    return f"The rows of these benchmarks were measured at {code} of {dura}, on {machines}."


def _losses(rows: dict[str, RowResult]) -> str:
    losses = []
    for name, row in rows.items():
        if lost := [line for line in _published_lines({name: row}) if line.outcome == "worse"]:
            what = lost[0].what if len(lost) == 1 else ROWS[name].title
            losses.append(f"- {what} (compared with {'; '.join(sorted({line.other for line in lost}))})")
    return "\n".join(losses) or "dura loses in none of the measured rows."


def _details(rows: dict[str, RowResult]) -> str:
    ties = (
        f"A comparison is a **tie** if dura is within {NOISE * 100:.0f} % of the other figure, so a ratio of 1.03 is "
        "neither a win nor a loss. It is also a tie if the repetitions of the measurement disagree about which side "
        "is ahead, that is, if 1 lies between the quartiles of their ratios."
    )
    parts = [_paragraph(ties)]
    for store, on_server in (("SQLite", False), ("PostgreSQL", True)):
        if here := {name: row for name, row in rows.items() if ROWS[name].ours.on_server == on_server}:
            parts += [f"### On {store}", _results_table(_published_lines(here))]
    if missing := [f"`{row.id}`" for row in PUBLISHED if row.id not in rows]:
        parts.append(_paragraph(f"Not measured: {', '.join(missing)}."))
    return "\n\n".join([*parts, "### Where the rows were measured", *_circumstances(rows)])


def _published_lines(rows: dict[str, RowResult]) -> list[Comparison]:
    return [
        line
        for name, row in rows.items()
        for line in _comparisons(ROWS[name], row, _published_measures(ROWS[name], row))
    ]


def _published_measures(row: Row, result: RowResult) -> list[Measure]:
    """Without those that were added to the row after it was measured, which have not failed."""
    keys = {key for each in result.series[0].rounds for key in each}
    return [each for each in row.measures[: row.published] if each.key in keys or not keys]


def _comparisons(row: Row, result: RowResult, measures: Sequence[Measure]) -> Iterator[Comparison]:
    ours, *peers = result.series
    for measure in measures:
        what = ", ".join(filter(None, (row.title, measure.title)))
        mine = _values(ours, measure)
        reference = measure.reference_title or measure.reference
        others = [(reference, ours.values(measure.reference), False)] if reference else []
        others += [
            (peer.title, _values(peer, measure), peer.title != RELEASE.title)
            for peer in peers
            if peer.is_earlier_commit or not measure.only_ours
        ]
        for title, theirs, other_product in others:
            ratio = ratios(mine, theirs)
            yield Comparison(
                what, measure.unit, spread(mine), title, spread(theirs), ratio, other_product, measure.is_gain
            )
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
        ratio = ["", "", ""]
        if line.ratio is not None:
            median, low, high = map(_figures, (line.ratio.median, line.ratio.low, line.ratio.high))
            ratio = [
                median,
                f"{low} to {high}" if line.ratio.count > 1 else "measured once",
                "**worse**" if line.outcome == "worse" else str(line.outcome),
            ]
        cells.append(first + other + ratio)
        previous = line.what
    return _table(
        ("What", "dura", "Compared with", "Its figure", "Ratio", "Quartiles", "Result"), cells, "lrlrrrl"
    )


def _machine(row: RowResult) -> str:
    return "; ".join(row.machine.values()) or "unknown"


def _circumstances(rows: dict[str, RowResult]) -> Iterator[str]:
    """A paragraph for each machine, and the rows of each commit if they are not all from the same."""
    mixed = len({(_machine(row), row.commit) for row in rows.values()}) > 1
    if mixed:
        yield "The lists name the rows as `python -m benchmarks --list` does."
    for machine in dict.fromkeys(map(_machine, rows.values())):
        here = {name: row for name, row in rows.items() if _machine(row) == machine}
        yield _paragraph(f"**Machine:** {machine}. {_conditions(list(here.values()))}")
        if mixed:
            commits: dict[str, list[str]] = {}
            for name, row in here.items():
                commits.setdefault(row.commit, []).append(f"`{name}`")
            yield "\n".join(f"- Commit {commit}: {', '.join(names)}" for commit, names in commits.items())


def _conditions(rows: Sequence[RowResult]) -> str:
    every = [series for row in rows for series in row.series]
    sqlite = next((series.sqlite for series in every if series.sqlite), "")
    others = {
        f"{series.title.partition(',')[0]} on {series.sqlite}"
        for series in every
        if series.sqlite not in ("", sqlite)
    }
    software = [
        f"Python {_listed({series.python for series in every})}",
        *([f"SQLite {sqlite}{f' ({_listed(others)})' if others else ''}"] if sqlite else []),
        *sorted({row.server for row in rows} - {""}),
    ]
    return (
        f"The rows were measured on {_listed({row.date for row in rows})}, "
        f"with a load average of at most {max(row.load for row in rows):.1f}. "
        f"The number of repetitions was {_listed({str(len(each.rounds)) for each in every}, 'or')}. "
        f"SQLite alone took {_written(spread([row.commit_seconds for row in rows]), 'seconds')} to commit one row. "
        f"The software was {'; '.join(software)}."
    )


def _paragraph(text: str) -> str:
    return textwrap.fill(text, _WIDTH, break_on_hyphens=False)


def _listed(words: set[str], conjunction: str = "and") -> str:
    ordered = sorted(words - {""}, key=lambda word: (len(word), word))
    return f" {conjunction} ".join(filter(None, [", ".join(ordered[:-1]), *ordered[-1:]]))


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
    if round(value, 1) >= 100:
        return f"{value:,.0f}"
    if 0 < value < 0.01:
        return f"{value:.1g}"
    return f"{value:.1f}" if round(value, 2) >= 10 else f"{value:.2f}"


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
