"""The sandbox works with freezegun and pytest-cov. Both change the whole process, so the tests that use them get their own."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("imported", "options"),
    [
        ("as usual", ["--cov=parcels", "--cov-branch", "--cov-fail-under=100"]),
        ("frozen", ["-k", "messages or timers"]),
    ],
    ids=["with coverage", "dura is imported while the time is frozen"],
)
def test_an_applications_tests_pass(tmp_path, imported, options):
    shutil.copytree(Path(__file__).with_name("tested_project"), tmp_path, dirs_exist_ok=True)
    plugins = ["-p", "pytest_cov", "-p", "dura.pytest_plugin"]
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *plugins, *options, "with_tools.py"],
        cwd=tmp_path,
        env=os.environ | {"IMPORT": imported, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
