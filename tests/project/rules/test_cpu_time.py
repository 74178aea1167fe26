"""The table of CPU time with which each part of `.ci/run` ends."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

CONFTEST = """
from support.runner.cpu_time import CpuTime

def pytest_addoption(parser):
    parser.addoption("--cpu-time")

def pytest_configure(config):
    config.pluginmanager.register(CpuTime(config))
"""

TEST = """
import subprocess, sys

PROGRAM = "import time\\nwhile time.process_time() < 0.3: pass\\nprint(flush=True)\\ninput()"

def test_program():
    global program
    program = subprocess.Popen([sys.executable, "-c", PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    program.stdout.readline()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the time of a living program is read from /proc")
def test_a_folder_is_charged_for_its_programs_also_under_xdist(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(CONFTEST)
    for name, last_line in (("ended", "    program.communicate(b'\\n')"), ("living", "")):
        (folder := tmp_path / "tests" / name).mkdir(parents=True)
        (folder / f"test_{name}.py").write_text(TEST + last_line)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "xdist.plugin", "-n", "1", "--cpu-time=trial"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""},
        capture_output=True, text=True, check=True, timeout=120,
    )  # fmt: skip
    table = done.stdout.partition("CPU time of trial")[2]
    seconds = {name: float(number) for number, name in re.findall(r"([\d.]+) s  (.+)", table)}
    assert seconds["tests/ended"] >= 0.2
    assert seconds["tests/living"] >= 0.2
    assert seconds["in total"] > seconds["tests/ended"] + seconds["tests/living"]
