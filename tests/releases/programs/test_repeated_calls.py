"""The upgrade doubles no spawn or message of a task that 2.13.0 has begun. The release's code comes from git."""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

import dura
from releases.stores import history
from support.stores.stores import Address, rows

pytestmark = pytest.mark.slow

ROUNDS = {
    "plain": 1,
    "step": 1,
    "killed": 1,
    "between_steps": 3,
    "suspended": 1,
    "suspended_and_repeating": 1,
    "repeating": 2,
    "not_begun": 2,
}
"""How often each task's calls take effect. The last two repeat them, as their code or the new default says."""


def test_a_begun_task_skips_equal_calls_unless_its_code_says_otherwise(path: Address, tmp_path: Path) -> None:
    if problem := history.missing("2.13.0"):
        pytest.skip(problem)
    history.extract("2.13.0", tmp_path, "src")
    for phase, source in ("begin", tmp_path / "src"), ("finish", Path(dura.__file__).parents[1]):
        command = [sys.executable, "-P", Path(__file__).with_name("repeating.py"), phase, str(path)]
        subprocess.run(command, env=os.environ | {"PYTHONPATH": str(source)}, check=True, timeout=300)
        [(version,)] = rows(
            path, "SELECT value FROM state WHERE namespace = 'dura.schema' AND key = 'version'"
        )
        assert (version == "18") is (phase == "begin")
    mails = rows(path, "SELECT params FROM tasks WHERE task_name = 'mail'")
    assert Counter(json.loads(each)["who"] for (each,) in mails) == {who: 4 * n for who, n in ROUNDS.items()}
    messages = rows(path, "SELECT value FROM dura_messages")
    assert Counter(json.loads(each) for (each,) in messages) == {who: 3 * n for who, n in ROUNDS.items()}
    assert rows(path, "SELECT state FROM tasks WHERE task_name = 'slow'") == [("completed",)] * 2
