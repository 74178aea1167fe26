"""How `make soak` spends its time, and what a round's seed changes."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from support.runner.searching import SEED_VARIABLE
from support.runner.soaking import PARTS, Round, run_round, soak

pytestmark = pytest.mark.slow


class Rounds:
    """Each round takes a minute on a clock of its own, and tries two cases unless it is given."""

    def __init__(self, *first: Round) -> None:
        self.first = list(first)
        self.seeds: list[int] = []

    def run(self, seed: int, arguments: list[str], end: float) -> Round:
        self.seeds.append(seed)
        return self.first.pop(0) if self.first else Round(2, [])

    def clock(self) -> float:
        return 60 * len(self.seeds)


def test_half_of_the_time_goes_to_families_and_a_failure_stops_nothing(capsys):
    rounds = Rounds(Round(2, ["test_it[7]"]))
    assert not soak(200, "2", rounds.run, rounds.clock)
    printed = capsys.readouterr().out
    assert len(rounds.seeds) == 200
    assert sum(map(int, re.findall(r"(\d+) seeds", printed))) == 2 * 100
    assert "operator: 38 seeds, 1 failed\nasking: 38 seeds, 0 failed" in printed
    assert f"test_it[7]. To repeat the round: {SEED_VARIABLE}={rounds.seeds[0]} " in printed


def test_a_part_that_overruns_takes_no_time_from_the_next():
    rounds = Rounds()
    assert soak(1, "2", rounds.run, rounds.clock)
    assert len(rounds.seeds) == len(PARTS)


def test_a_generator_without_a_seed_fails_the_soak(capsys):
    rounds = Rounds(Round(0, []))
    assert not soak(100, "2", rounds.run, rounds.clock)
    assert "'operator' got no seeds" in capsys.readouterr().out


def test_a_round_counts_what_pytest_has_tried(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_ADDOPTS", "-p xdist.plugin")
    Path("conftest.py").write_text("def pytest_addoption(parser): parser.addoption('--until')")
    Path("test_it.py").write_text(
        "import pytest\ndef test_a(): 1 / 0\ndef test_b(): ...\ndef test_c(): pytest.skip()"
    )
    assert run_round(1, ["."], 0) == Round(2, ["test_a"])
    assert run_round(1, ["missing.py"], 0) == Round(0, ["pytest, with the code 4"])


def test_a_round_has_the_cases_of_its_seed_and_begins_none_after_its_time() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-v", "-p", "no:cacheprovider", "--until=1", "tests/simulations/reference_model/test_limits.py"],
        env=os.environ | {SEED_VARIABLE: "7000", "PYTEST_ADDOPTS": ""},
        cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False, timeout=110,
    )  # fmt: skip
    assert "[7000] SKIPPED" in done.stdout, done.stdout + done.stderr
    assert "PASSED" not in done.stdout
    assert done.returncode == 0
