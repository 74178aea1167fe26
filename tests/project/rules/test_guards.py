"""A suite fails if a test hangs, or leaves a file in the checkout."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parents[2]

CONFTEST = """
from support.runner.distribution import Scheduler
from support.runner.hanging import Hanging

def pytest_addoption(parser):
    parser.addoption("--hung-after", type=float)

def pytest_configure(config):
    config.pluginmanager.register(Hanging(config))

def pytest_xdist_make_scheduler(config, log):
    return Scheduler(config, log)
"""

HANGS = """
import threading

def test_it():
    threading.Event().wait()
"""

FAILS_AND_HANGS = """
import threading, pytest

@pytest.fixture
def pool():
    yield
    threading.Event().wait()

def test_it(pool):
    assert False
"""


@pytest.mark.parametrize("processes", ["0", "1"])
@pytest.mark.parametrize("test", [HANGS, FAILS_AND_HANGS], ids=["in the test", "after its failure"])
def test_a_test_that_hangs_fails_its_suite(test, processes, tmp_path):
    shutil.copy(TESTS.parent / "pyproject.toml", tmp_path)
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_it.py").write_text(test)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-n", processes, "--hung-after=2", "test_it.py"],
        cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(TESTS), "PYTEST_ADDOPTS": ""},
        capture_output=True, text=True, check=False, timeout=120,
    )  # fmt: skip
    assert done.returncode == 1
    assert done.stderr.count("Timeout (0:00:02)!") == 1


@pytest.mark.posix(reason="it is a script for the shell")
@pytest.mark.parametrize(
    ("command", "code", "left"),
    [
        ("touch src/app.db", 1, ["./src/app.db"]),
        ("mkdir src/__pycache__ .mypy_cache && touch src/__pycache__/app.pyc", 0, []),
        ("exit 3", 3, []),
        ("touch app.db; exit 3", 1, ["./app.db"]),
    ],
)
def test_a_file_that_tests_leave_is_named(command, code, left, tmp_path):
    (tmp_path / "src").mkdir()
    (tmp_path / "earlier.db").touch()
    script = TESTS / "support" / "runner" / "leaving_no_files.sh"
    done = subprocess.run(
        [script, "sh", "-c", command], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr.splitlines()[1:]) == (code, left)
