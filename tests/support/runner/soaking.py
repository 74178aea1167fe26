"""`make soak`: runs the searches in rounds, each with a new seed, until the time is over."""

import argparse
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from random import SystemRandom
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple
from xml.etree import ElementTree

from support.runner.searching import SEED_VARIABLE

_GENERATORS: Final = {
    "operators/test_operator.py": "test_actions_do_what_their_plans_say",
    "orders/test_asking.py": "test_no_accident_is_undone_unasked_and_no_undo_step_is_lost",
    "orders/test_irreversible.py": "test_only_the_undo_steps_before_an_irreversible_effect_are_left_out",
    "workflows/test_bodies.py": "test_a_cancelled_function_runs_again_only_to_look_for_undo_steps",
}
_POWER_CUTS: Final = "tests/faults/crash/test_power_cuts.py"
_OTHERS: Final = f"-m search --ignore={_POWER_CUTS} --ignore=tests/simulations/soak " + " ".join(
    f"--ignore=tests/simulations/{file}" for file in _GENERATORS
)
_RACES: Final = " ".join(
    f"tests/db/postgres/{name}.py"
    for name in (
        "transactions/test_races",
        "transactions/test_pacing_races",
        "connections/test_restarts",
        "connections/test_failover",
    )
)


class Part(NamedTuple):
    name: str
    percent: float
    """Its share of the time."""
    arguments: str
    """For pytest."""
    unit: str = "tests"


PARTS: Final = (
    *(
        Part(
            Path(file).stem.removeprefix("test_") + where,
            percent,
            f"-n {{processes}} {flag} tests/simulations/{file}::{test}",
            "seeds",
        )
        for where, percent, flag in (("", 9.5, ""), (" on PostgreSQL", 3, "--postgres"))
        for file, test in _GENERATORS.items()
    ),
    Part("power cuts", 4, _POWER_CUTS),
    Part("other searches", 16, f"-n {{processes}} {_OTHERS}"),
    Part("other searches on PostgreSQL", 10, f"-n {{processes}} --postgres {_OTHERS}"),
    # tests/simulations/soak runs alone: it kills programs for a fixed time, and would get less done beside other tests.
    Part("kills", 7, "tests/simulations/soak"),
    Part("kills on PostgreSQL", 7, "--postgres tests/simulations/soak"),
    Part("races and restarts on PostgreSQL", 4, f"-n {{processes}} --postgres {_RACES}"),
    Part(
        "races behind a pooler",
        2,
        "--hosted tests/app/aio/test_races.py tests/app/pools/test_hosted.py",
    ),
)


class Round(NamedTuple):
    tried: int
    failed: list[str]
    """The names of the tests."""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minutes", type=float)
    parser.add_argument("--processes", default="auto", help="how many run tests side by side")
    options = parser.parse_args()
    if not options.minutes > 0:
        parser.error("the minutes must be a positive number, as in `make soak MINUTES=60`")
    return int(not soak(options.minutes, options.processes, run_round))


def soak(
    minutes: float,
    processes: str,
    run: Callable[[int, list[str], float], Round],
    clock: Callable[[], float] = time.time,  # noqa: TID251
) -> bool:
    """Run each part for its own time, and report. Returns whether each has tried something, and nothing has failed."""
    totals, faults = [], []
    for part in PARTS:
        end, tried, failed = clock() + minutes * 60 * part.percent / 100, 0, 0
        while clock() < end:
            seed = SystemRandom().randrange(10**6, 10**9)
            _say(f"Seed {seed} for {part.name}")
            arguments = [*part.arguments.format(processes=processes).split(), f"--hypothesis-seed={seed}"]
            done = run(seed, arguments, end)
            tried, failed = tried + done.tried, failed + len(done.failed)
            if done.failed:
                command = shlex.join([sys.executable, "-m", "pytest", *arguments])
                faults.append(
                    f"Failed: {', '.join(done.failed)}. To repeat the round: {SEED_VARIABLE}={seed} {command}"
                )
            if not done.tried:
                break
        totals.append(f"{part.name}: {tried} {part.unit}, {failed} failed")
        if not tried:
            faults.append(
                f"The part '{part.name}' got no {part.unit}. Unless it has failed, give the soak more MINUTES."
            )
    _say("\n".join(["", *totals, *faults]))
    return not faults


def run_round(seed: int, arguments: list[str], end: float) -> Round:
    """Run pytest. The tests that have not begun by `end` are skipped."""
    with TemporaryDirectory() as folder:
        report = Path(folder, "report.xml")
        # xdist would start the largest files first in every round.
        options = ["-q", "-rfE", "--no-loadscope-reorder", f"--until={end}"]
        options += [
            f"--junitxml={report}",
            "-o",
            "junit_family=xunit1",
        ]  # This form allows the fixture `count`.
        environment = os.environ | {SEED_VARIABLE: str(seed)}
        code = subprocess.call([sys.executable, "-m", "pytest", *options, *arguments], env=environment)
        cases = ElementTree.parse(report).iter("testcase") if report.exists() else ()
        tried = [case for case in cases if case.find("skipped") is None]
    failed = [case.get("name", "") for case in tried if {"failure", "error"} & {each.tag for each in case}]
    return Round(len(tried), failed or ([f"pytest, with the code {code}"] if code else []))


def _say(line: str) -> None:
    print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    sys.exit(main())
