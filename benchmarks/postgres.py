"""Measure dura on PostgreSQL beside DBOS and Absurd on the same server, beside an earlier commit, and beside dura on a file.

Run it in the project's environment, since it starts the server of the tests: `.venv/bin/python -m benchmarks.postgres`.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from typing import Final

from tests.postgres.server import LocalServer, programs

from benchmarks import machine
from benchmarks.__main__ import common_arguments, measure_chosen
from benchmarks.report import publish, report
from benchmarks.results import Results, load_results
from benchmarks.row import Measure, Row, Target
from benchmarks.systems import (
    ABSURD,
    ABSURD_CLIENTS,
    BASELINE_ON_SERVER,
    DBOS_LIMITED,
    DBOS_ON_SERVER,
    ON_SERVER,
    OURS,
    System,
)

_EVERYONE: Final = (ON_SERVER, BASELINE_ON_SERVER, OURS, DBOS_ON_SERVER, DBOS_LIMITED, ABSURD, ABSURD_CLIENTS)
_RATE: Final = Measure("rate", "", "rate", more_is_better=True)
_ROUNDS: Final = {"quick": 1, "full": 3, "large": 7}

_BRIEFLY: Final = {"full": {"seconds": 2.0}}
"""A longer measurement needs a longer backlog, which slows Absurd's claims."""

_SIZES: Final = {"tiny": [300, 1_000], "quick": [1_000, 30_000], "full": [1_000, 1_000_000]}


def _times(value: float, peer: System) -> Target:
    return Target("rate", value, ON_SERVER.id, peer.id)


def _claims(state: str, title: str) -> Row:
    sizes = sorted({size for each in _SIZES.values() for size in each})
    return Row(
        f"claims-{state}",
        f"a claim, {title}",
        "claims",
        (ON_SERVER,),
        (
            *(Measure(f"claim {size}", f"{size:,} rows", "seconds") for size in sizes),
            Measure("growth", "slowest to smallest", "ratio"),
        ),
        (Target("growth", 1.5, ON_SERVER.id),),
        options={"mix": state},
        sized={scale: {"sizes": each} for scale, each in _SIZES.items()},
        rounds=dict.fromkeys(_ROUNDS, 1),
        timed=False,
    )


ROWS: Final = (
    Row(
        "drain-full-8",
        "no-op tasks/s, 8 workers",
        "drain",
        _EVERYONE,
        (_RATE,),
        (_times(5, ABSURD), _times(5, ABSURD_CLIENTS), _times(0.35, OURS)),
        options={"workers": 8},
        sized=_BRIEFLY,
        fill=1.0,
        rounds=_ROUNDS,
    ),
    Row(
        "steps-8",
        "five-step tasks/s, 8 workers",
        "drain",
        _EVERYONE,
        (_RATE,),
        (_times(6, DBOS_ON_SERVER), _times(0.9, BASELINE_ON_SERVER)),
        options={"workers": 8, "steps": 5},
        sized=_BRIEFLY,
        fill=0.25,
        rounds=_ROUNDS,
    ),
    Row(
        "processes",
        "no-op tasks/s, 4 processes of 8 workers",
        "pools",
        (ON_SERVER, OURS),
        (_RATE,),
        (_times(0.8, OURS),),
        options={"pools": 4, "workers": 8},
        sized=_BRIEFLY,
        fill=1.5,
        rounds=_ROUNDS,
    ),
    _claims("pending", "all pending"),
    _claims("completed", "beside a history"),
)


def main() -> int:
    """Run what the arguments ask for."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.postgres", description=__doc__)
    common_arguments(parser, ROWS)
    parser.add_argument("--systems", nargs="+", choices=[each.id for each in _EVERYONE], help="only these")
    options = parser.parse_args()
    results = load_results(options.read) if options.read else _measure(options)
    text = report(results, ROWS, ON_SERVER)
    print(text)
    if options.publish:
        publish("postgres", text)
    return 1 if any(cell.failed for cell in results.cells) else 0


def _measure(options: argparse.Namespace) -> Results:
    version = subprocess.check_output([programs() / "postgres", "--version"], text=True).split()[2]
    with LocalServer(fsync="on", synchronous_commit="on", search_path="public") as server:
        if machine.in_memory(server.folder):
            print(
                f"{server.folder} is in memory, where commits cost nothing: figures will mislead",
                file=sys.stderr,
            )
        os.environ["DURA_BENCH_SERVER"] = server.url
        return measure_chosen(
            options, ROWS, "postgres", server=f"PostgreSQL {version}, {machine.disk(server.folder)}"
        )


if __name__ == "__main__":
    sys.exit(main())
