"""Measure tasks with many steps, beside DBOS and an earlier commit of dura: `python -m benchmarks.long_tasks`."""

from __future__ import annotations

import argparse
import sys
from typing import Final

from benchmarks.__main__ import common_arguments, measure_chosen
from benchmarks.report import publish, report
from benchmarks.results import load_results
from benchmarks.row import Measure, Row, Target
from benchmarks.systems import BASELINE, DBOS, FUNCTIONS

_ROUNDS: Final = {"quick": 1, "full": 3, "large": 7}


def _growth(shape: str, title: str, size: int, *, memory: bool = False) -> Row:
    """A task against one with a tenth of its size."""
    small, large = f"{size // 10:,}", f"{size:,}"
    measures = [
        Measure("small", f"time for {small}", "seconds"),
        Measure("large", f"time for {large}", "seconds"),
    ]
    targets = [Target("large", 15, FUNCTIONS.id, FUNCTIONS.id, "small")]
    if memory:
        measures += [
            Measure("small memory", f"memory for {small}", "bytes"),
            Measure("large memory", f"memory for {large}", "bytes"),
        ]
        targets += [Target("large memory", 15, FUNCTIONS.id, FUNCTIONS.id, "small memory")]
    return Row(
        f"growth-{shape}",
        title,
        "growth",
        (FUNCTIONS,),
        tuple(measures),
        tuple(targets),
        options={"shape": shape},
        sized={"tiny": {"size": 20}, "quick": {"size": size}},
        rounds=_ROUNDS,
        timed=False,
    )


def _five_steps(kind: str, workload: str) -> Row:
    return Row(
        f"five-steps-{kind}",
        f"{kind} five-step tasks/s, 8 workers",
        workload,
        (FUNCTIONS, BASELINE),
        (
            Measure("rate", "", "rate", more_is_better=True),
            Measure("cpu", "processor time per task", "seconds"),
        ),
        (Target("rate", 0.95, FUNCTIONS.id, BASELINE.id),),
        options={"workers": 8, "steps": 5},
        sized={"full": {"seconds": 2.0}, "large": {"seconds": 4.0}},
        fill=0.2,
    )


ROWS: Final = (
    Row(
        "replay",
        "processor time to replay 1,000 steps",
        "resume",
        (FUNCTIONS, BASELINE),
        (Measure("ordinary cpu", "ordinary", "seconds"), Measure("async cpu", "async", "seconds")),
        (Target("async cpu", 3, FUNCTIONS.id, FUNCTIONS.id, "ordinary cpu"),),
        options={"sleeps": False},
        sized={"tiny": {"turns": 10}, "quick": {"turns": 1_000}},
        rounds={**_ROUNDS, "full": 5},
        timed=False,
    ),
    Row(
        "resume",
        "time to resume a parked task at turn 300",
        "resume",
        (FUNCTIONS,),
        (Measure("ordinary", "ordinary", "seconds"), Measure("async", "async", "seconds")),
        options={"sleeps": True},
        sized={"tiny": {"turns": 3}, "quick": {"turns": 300}},
        rounds=_ROUNDS,
        timed=False,
    ),
    Row(
        "turns",
        "an async task of 300 turns",
        "turns",
        (FUNCTIONS, DBOS),
        (Measure("seconds", "", "seconds"),),
        (Target("seconds", 1, FUNCTIONS.id, DBOS.id),),
        sized={"tiny": {"turns": 3}, "quick": {"turns": 300}},
        rounds=_ROUNDS,
        timed=False,
    ),
    _growth("turns", "turns of an async task", 3_000, memory=True),
    _growth("steps", "`asyncio.gather` over steps", 10_000),
    _growth("children", "`asyncio.gather` over children", 1_000),
    _five_steps("ordinary", "drain"),
    _five_steps("async", "async_drain"),
)


def main() -> int:
    """Run what the arguments ask for."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.long_tasks", description=__doc__)
    common_arguments(parser, ROWS)
    parser.add_argument(
        "--systems", nargs="+", choices=[FUNCTIONS.id, BASELINE.id, DBOS.id], help="only these"
    )
    options = parser.parse_args()
    results = load_results(options.read) if options.read else measure_chosen(options, ROWS, "long-tasks")
    text = report(results, ROWS, FUNCTIONS)
    print(text)
    if options.publish:
        publish("long tasks", text)
    return 1 if any(cell.failed for cell in results.cells) else 0


if __name__ == "__main__":
    sys.exit(main())
