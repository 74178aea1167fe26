"""How `make soak` spends its time, and what a round's seed changes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.searching import SEED_VARIABLE
from support.soaking import PARTS, soak


class Rounds:
    """Each round takes the same time on a clock of its own."""

    def __init__(self, seconds: float, failing: int | None = None) -> None:
        self.seconds, self.failing = seconds, failing
        self.seeds: list[int] = []

    def run(self, seed: int, arguments: list[str], end: float) -> bool:
        self.seeds.append(seed)
        return len(self.seeds) != self.failing

    def clock(self) -> float:
        return self.seconds * len(self.seeds)


def test_every_part_gets_printed_seeds_until_the_minutes_are_over(capsys: pytest.CaptureFixture[str]) -> None:
    rounds = Rounds(60)
    assert soak(100, "2", rounds.run, rounds.clock) == []
    parts = [words.format(processes=2) for percent, words in PARTS for _ in range(percent)]
    assert rounds.clock() == 100 * 60
    assert capsys.readouterr().out.splitlines() == [
        f"Seed {seed} for pytest {part}" for seed, part in zip(rounds.seeds, parts, strict=True)
    ]


def test_a_round_that_fails_is_reported_and_the_other_parts_go_on() -> None:
    rounds = Rounds(60, failing=2)
    [command] = soak(100, "2", rounds.run, rounds.clock)
    assert command.startswith(f"{SEED_VARIABLE}={rounds.seeds[1]} ")
    assert rounds.clock() == 100 * 60


def test_a_part_without_time_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    rounds = Rounds(60)
    soak(1, "2", rounds.run, rounds.clock)
    assert capsys.readouterr().out.count("No time is left for pytest") == len(PARTS) - 1


def test_a_round_has_the_cases_of_its_seed_and_begins_none_after_its_time() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-v", "-p", "no:cacheprovider", "--until=1", "tests/model/test_limits.py"],
        env=os.environ | {SEED_VARIABLE: "7000", "PYTEST_ADDOPTS": ""},
        cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False, timeout=110,
    )  # fmt: skip
    assert "[7000] SKIPPED" in done.stdout, done.stdout + done.stderr
    assert "PASSED" not in done.stdout
    assert done.returncode == 0
