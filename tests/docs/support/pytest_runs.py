"""Runs the tests that a page or an example contains."""

import sys
from pathlib import Path

from docs.support.pages import ENVIRONMENT
from support.processes import forked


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
    done = forked.run(
        [sys.executable, "-m", "pytest", *options], cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, check=False, timeout=600
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
