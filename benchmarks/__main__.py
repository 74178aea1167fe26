"""Measure dura beside other queues: `python -m benchmarks` prints the table as Markdown and saves the results as JSON."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from benchmarks import plot
from benchmarks.environments import ROOT, cache_folder
from benchmarks.report import publish, report
from benchmarks.results import Results, load_results
from benchmarks.row import SCALES, Row
from benchmarks.rows import ROWS
from benchmarks.runner import measure
from benchmarks.systems import ALL


def main() -> int:
    """Run what the arguments ask for."""
    options = _parser().parse_args()
    if options.list:
        print("\n".join(f"{row.id:16} {row.title}" for row in ROWS))
        return 0
    results = load_results(options.read) if options.read else measure_chosen(options, ROWS, "benchmarks")
    print(report(results))
    if options.publish:
        publish("results", report(results))
        images = ROOT / "docs" / "images"
        (images / "benchmarks.svg").write_text(plot.bars(results))
        (images / "benchmarks-claims.svg").write_text(plot.lines(results))
    return 1 if any(cell.failed for cell in results.cells) else 0


def measure_chosen(options: argparse.Namespace, rows: Sequence[Row], name: str, **facts: str) -> Results:
    """Measure the rows and systems that the arguments ask for."""
    return measure(
        [row for row in rows if not options.rows or row.id in options.rows],
        name=name,
        scale=options.scale,
        rounds=options.rounds,
        systems=options.systems,
        python=options.python,
        cache=options.cache,
        into=options.into,
        facts=facts,
    )


def common_arguments(parser: argparse.ArgumentParser, rows: Sequence[Row] = ROWS) -> None:
    """The arguments that `benchmarks.ablation` and `benchmarks.postgres` have too."""
    parser.add_argument(
        "--rows", nargs="+", metavar="ROW", choices=[row.id for row in rows], help="only these rows"
    )
    parser.add_argument(
        "--scale", choices=SCALES, default="full", help="size and duration: %(choices)s (default: full)"
    )
    parser.add_argument("--rounds", type=int, metavar="N", help="how often each system is measured")
    parser.add_argument(
        "--python", metavar="PATH", help="the interpreter for all systems (default: a Python 3.13)"
    )
    parser.add_argument(
        "--cache",
        type=Path,
        default=cache_folder(),
        metavar="DIR",
        help="environments, stores and results, on a real disk (default: $DURA_BENCH_CACHE or the user's cache)",
    )
    parser.add_argument("--into", type=Path, metavar="FILE", help="add the results to this file")
    parser.add_argument("--read", type=Path, metavar="FILE", help="measure nothing, report saved results")
    parser.add_argument("--publish", action="store_true", help="write the tables into docs/benchmarks.md")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    common_arguments(parser)
    parser.add_argument(
        "--systems",
        nargs="+",
        metavar="SYSTEM",
        choices=[system.id for system in ALL if not system.on_server],
        help="only these systems: %(choices)s",
    )
    parser.add_argument("--list", action="store_true", help="list the rows")
    return parser


if __name__ == "__main__":
    sys.exit(main())
