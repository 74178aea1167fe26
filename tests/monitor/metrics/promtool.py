"""Runs the tool with which Prometheus checks metrics and rules."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest


def promtool(*arguments: str | Path, given: str = "") -> None:
    """Fail the test if promtool objects. Skip it if there is none, except in CI."""
    if shutil.which("promtool") is None and not os.environ.get("DURA_TEST_PROMTOOL"):
        pytest.skip(
            "promtool is not installed: it is in Debian's package promtool, or prometheus before Debian 13"
        )
    done = subprocess.run(
        ["promtool", *arguments], input=given, capture_output=True, encoding="utf-8", timeout=60, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
