"""dura changes nothing in a process but what the manual's table lists, and only at the times that it names."""

import decimal
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from dura.parsing.durations import parse_duration

pytestmark = [
    pytest.mark.slow,
    pytest.mark.posix(reason="the program reads limits, timers and the mask of signals"),
]

MANUAL = Path(__file__).parents[3] / "docs/reference/workers.md"

STAGES = ("import", "spawn", "working", "after")
FIRST_STAGE = {"the import": 0, "opening a store": 1, "a pool's start": 2, "a pool's end": 3}
"""By the column "From". The program does nothing to which the other rows apply."""


def listed(call: str, stage: str) -> set[str]:
    section = MANUAL.read_text("utf-8").split("## What dura changes in a process")[1].split("\n## ")[0]
    first = FIRST_STAGE | {f"`app.{call}`": 2} | ({"an awaited call": 2} if call == "aworkers" else {})
    lasting = "the exit", "its event loop's end"  # The program closes its loop after the last stage.
    return {
        name
        for what, start, end in re.findall(r"^\| (.+?) \| (.+?) \| (.+?) \|", section, re.MULTILINE)
        if start in first and stage in STAGES[first[start] : None if end in lasting else -1]
        for name in re.findall("`(.+?)`", what)
    }


def changes(address: object, call: str) -> dict[str, set[str]]:
    program = Path(__file__).with_name("process_changes.py")
    done = subprocess.run([sys.executable, "-P", program, str(address), call], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return {stage: set(names) for stage, names in json.loads(done.stdout).items()}


@pytest.mark.parametrize("call", ["workers", "aworkers", "run"])
def test_the_table_lists_each_change(path, call: str) -> None:
    found = changes(path, call)
    unlisted = {stage: found[stage] - listed(call, stage) for stage in STAGES}
    assert unlisted == {stage: set() for stage in STAGES}
    assert listed(call, "working") - found["working"] <= {"SIGBREAK", "threading.Thread.start", "random"}


def test_the_comparison_sees_changes_of_many_kinds() -> None:
    assert changes("", "tamper")["tampered"] >= {
        "json.encoder.JSONEncoder.default", "threading.excepthook", "os.environ", "warnings.filters", "SIGHUP",
        'getLogger("root")', "isenabled", "atexit.register",
    }  # fmt: skip


def test_a_duration_does_not_depend_on_the_decimal_context_of_the_application() -> None:
    with decimal.localcontext(prec=2, traps=[decimal.FloatOperation]):
        assert parse_duration("30d 1.5s") == 2_592_001.5
