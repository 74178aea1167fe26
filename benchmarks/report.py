"""The results as Markdown: dura's targets, every measurement, the systems, and the machine."""

from __future__ import annotations

import operator
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from benchmarks.environments import ROOT
from benchmarks.results import Results, Spread
from benchmarks.row import Kind, Measure, Row, Target
from benchmarks.rows import ROWS
from benchmarks.systems import ALL, BARE, BY_ID, OURS, UPGRADED, System

_PAGE: Final = ROOT / "docs" / "benchmarks.md"
_TIME_UNITS: Final = ((1.0, 1, "s"), (1e-3, 1e3, "ms"), (0.0, 1e6, "µs"))
_ABOUT_FILES: Final = (
    " *Limit* is the share of the bare loop's single-row commits per second. *In force* is `synchronous` and `journal_mode`, "
    "read back from the connections that did the work; a level other than the row's is bold."
)


def report(results: Results, rows: Sequence[Row] = ROWS, ours: System = OURS) -> str:
    """All tables. Ratios compare `ours` with the other systems."""
    columns = 6 if ours.on_server else 8
    parts = [
        "### Measurements",
        f"Medians over the rounds, with their quartiles. *Ratio* is the figure of {ours.title} divided by this system's, computed in "
        "each round (for durations and sizes, less than 1 is better for dura)."
        + ("" if ours.on_server else _ABOUT_FILES),
        table(
            ("what", "system", "median", "quartiles", "ratio", "quartiles", "limit", "in force")[:columns],
            [line[:columns] for line in _measurements(results, rows, ours)],
            "llrrrrrl"[:columns],
        ),
        "### Targets",
        table(
            ("what", "measured", "quartiles", "target", "reached"),
            [line for row in rows for line in _targets(results, row, ours)],
            "lrrrl",
        ),
        "### Systems",
        table(
            ("system", "comes with", "Python", "SQLite", "what it promises"),
            list(_systems(results, rows)),
            "lllll",
        ),
        "### Machine",
        table(("fact", "value"), list(machine_table(results)), "ll"),
    ]
    return "\n\n".join(parts) + "\n"


def publish(part: str, text: str) -> Path:
    """Replace a part of docs/benchmarks.md, between its two marks. Returns the page."""
    begin, end = f"<!-- {part} -->", f"<!-- end of {part} -->"
    before, _, rest = _PAGE.read_text().partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"{_PAGE} has no marks {begin} and {end}")
    _PAGE.write_text(f"{before}{begin}\n\n{text}\n{end}{after}")
    return _PAGE


def written(value: float, kind: Kind) -> str:
    """A number with its unit, to about three figures."""
    match kind:
        case "rate":
            return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"
        case "seconds":
            factor, unit = next((factor, unit) for least, factor, unit in _TIME_UNITS if abs(value) >= least)
            return f"{_figures(value * factor)} {unit}"
        case "bytes":
            return f"{value:,.0f} B" if abs(value) < 10_000 else f"{value / 1e6:,.2f} MB"
        case "share":
            return f"{value * 100:.1f} %"
        case "locks":
            return f"{value:.1f}"
        case "ratio":
            return _figures(value)


def _figures(value: float) -> str:
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"


def quartiles(found: Spread, kind: Kind) -> str:
    """The quartiles; empty if there was one round only."""
    return f"{written(found.low, kind)} to {written(found.high, kind)}" if found.count > 1 else ""


def table(header: Sequence[str], rows: Sequence[Sequence[str]], align: str) -> str:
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


def machine_table(results: Results) -> Iterator[Sequence[str]]:
    """What a reader must know of the machine and the run."""
    scales = results.scales()
    yield "measured", results.started
    yield (
        "scale",
        "; ".join(
            scale + (f": {', '.join(rows)}" if len(scales) > 1 else "") for scale, rows in scales.items()
        ),
    )
    yield from results.machine.items()
    yield "load before and after", " and ".join(results.load)


def title(row: Row, measure: Measure) -> str:
    """What a line of the table is about."""
    return ", ".join(part for part in (row.title, measure.title) if part)


# --- measurements ----------------------------------------------------------------------------------------------------


def _measurements(results: Results, rows: Sequence[Row], ours: System) -> Iterator[Sequence[str]]:
    for row in rows:
        for measure in row.measures:
            what = title(row, measure)
            for system in row.systems:
                line = _line(results, row, measure, system, ours)
                if line is not None:
                    yield what, *line
                    what = ""


def _line(results: Results, row: Row, measure: Measure, system: System, ours: System) -> Sequence[str] | None:
    """One system's cells; None if it was not measured."""
    if system is BARE:
        if measure is not row.measures[0]:
            return None
        measure = Measure("rate", "", "rate")
    found = results.spread(row.id, system.id, measure.key)
    name = f"**{system.title}**" if system is ours else system.title
    if found is None:
        note = results.note(row.id, system.id)
        return None if note is None or measure is not row.measures[0] else (name, "-", "", "", "", "", note)
    ratio = limit = None
    if system not in (ours, BARE, UPGRADED):
        ratio = results.against(row.id, (ours.id, measure.key), (system.id, measure.key))
    if system is not BARE and measure.kind == "rate":
        limit = results.against(row.id, (system.id, measure.key), (BARE.id, "rate"))
    in_force = results.durability(row.id, system.id)
    return (
        f"{name}, commits/s" if system is BARE else name,
        written(found.median, measure.kind),
        quartiles(found, measure.kind),
        written(ratio.median, "ratio") if ratio else "",
        quartiles(ratio, "ratio") if ratio else "",
        f"{limit.median:.0%}" if limit else "",
        in_force if in_force.startswith(f"{row.synchronous},") else f"**{in_force}**",
    )


# --- targets ---------------------------------------------------------------------------------------------------------


def _targets(results: Results, row: Row, ours: System) -> Iterator[Sequence[str]]:
    """A line for each target of a row whose measure this run has; sizes of other scales are missing."""
    for target in row.targets:
        found = _reached(results, row, target)
        if found is None:
            continue
        measure = next(measure for measure in row.measures if measure.key == target.measure)
        name = title(row, measure)
        if target.system != ours.id:
            name += f" ({BY_ID[target.system].title})"
        reached = found.median >= target.value if measure.more_is_better else found.median <= target.value
        spread = f"{found.low:.2f} to {found.high:.2f}" if target.peer else quartiles(found, measure.kind)
        yield (
            name,
            _compared(row, target, measure, found.median),
            spread if found.count > 1 else "",
            ("at least " if measure.more_is_better else "at most ")
            + _compared(row, target, measure, target.value),
            "yes" if reached else "**no**",
        )


def _reached(results: Results, row: Row, target: Target) -> Spread | None:
    ours = (target.system, target.measure)
    if not target.peer:
        return results.spread(row.id, *ours)
    if target.peer == BARE.id:  # seconds, in units of a commit
        return results.against(row.id, ours, (BARE.id, "rate"), operator.mul)
    return results.against(row.id, ours, (target.peer, target.of or target.measure))


def _compared(row: Row, target: Target, measure: Measure, value: float) -> str:
    if not target.peer:
        return written(value, measure.kind)
    if target.peer == BARE.id:
        return f"{value:,.0f} commits"
    name = BY_ID[target.peer].title if target.peer != target.system else ""
    other = next(measure.title for measure in row.measures if measure.key == target.of) if target.of else ""
    return f"{value:.2f} x {' '.join(part for part in (name, other) if part)}"


# --- systems ---------------------------------------------------------------------------------------------------------


def _systems(results: Results, rows: Sequence[Row]) -> Iterator[Sequence[str]]:
    for system in ALL:
        versions = results.versions(system.id)
        notes = (results.note(row.id, system.id) for row in rows)
        if versions is not None:
            yield system.title, "" if system is BARE else system.level, *versions, system.promise
        elif note := next(filter(None, notes), None):
            yield system.title, system.level, "-", "-", note
