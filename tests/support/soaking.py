"""`make soak`: runs the searches in rounds, each with a new seed, until the time is over."""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from random import SystemRandom
from typing import Final

from support.searching import SEED_VARIABLE

PARTS: Final = (
    (40, "-n {processes} --suite=searches --ignore=tests/soak"),
    # tests/soak runs alone: it kills programs for a fixed time, and would get less done beside other tests.
    (10, "tests/soak"),
    (20, "-n {processes} --postgres --suite=searches --ignore=tests/soak"),
    (10, "--postgres tests/soak"),
    (5, "-n {processes} --hosted tests/app"),
    (15, "-n {processes} --postgres --ignore=tests/soak"),
)
"""The percentage of the time that each part gets, and its arguments for pytest."""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minutes", type=float)
    parser.add_argument("--processes", default="auto", help="how many run tests side by side")
    options = parser.parse_args()
    if not options.minutes > 0:
        parser.error("the minutes must be a positive number, as in `make soak MINUTES=60`")
    failed = soak(options.minutes, options.processes, run_round)
    for command in failed:
        _say(f"A round has failed. To repeat it: {command}")
    return int(bool(failed))


def soak(
    minutes: float,
    processes: str,
    run: Callable[[int, list[str], float], bool],
    clock: Callable[[], float] = time.time,  # noqa: TID251
) -> list[str]:
    """Run each part until its time is over or a round fails. Returns the commands of the rounds that have failed."""
    failed, end = [], clock()
    for percent, words in PARTS:
        end += minutes * 60 * percent / 100
        part = words.format(processes=processes)
        for seed in seeds_until(end, part, clock):
            arguments = [*part.split(), f"--hypothesis-seed={seed}"]
            if not run(seed, arguments, end):
                failed.append(
                    f"{SEED_VARIABLE}={seed} {shlex.join([sys.executable, '-m', 'pytest', *arguments])}"
                )
                break
    return failed


def seeds_until(end: float, part: str, clock: Callable[[], float]) -> Iterator[int]:
    """Hand out new seeds until the time is over, and print each."""
    if clock() >= end:
        _say(f"No time is left for pytest {part}")
    while clock() < end:
        seed = SystemRandom().randrange(10**6, 10**9)
        _say(f"Seed {seed} for pytest {part}")
        yield seed


def run_round(seed: int, arguments: list[str], end: float) -> bool:
    """Whether the tests have passed. Those that have not begun by `end` are skipped."""
    # xdist would start the largest files first in every round.
    options = ["-q", "-rfE", "--no-loadscope-reorder", f"--until={end}"]
    environment = os.environ | {SEED_VARIABLE: str(seed)}
    command = [sys.executable, "-m", "pytest", *options, *arguments]
    return subprocess.run(command, env=environment, check=False).returncode == 0


def _say(line: str) -> None:
    print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    sys.exit(main())
