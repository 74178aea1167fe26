"""Runs the tests that a page or an example contains."""

import subprocess
import sys
from pathlib import Path

from docs.support.pages import ENVIRONMENT


def run_pytest(folder: Path) -> None:
    """Run the tests in a folder. Warnings are errors."""
    options = [
        "-q",
        "-p",
        "no:cacheprovider",
        *("-p", "no:langsmith_plugin"),  # It comes with LangGraph, and is slow to import.
        "-W",
        "error",
        "-o",
        "asyncio_default_fixture_loop_scope=function",
    ]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options], cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, check=False
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
