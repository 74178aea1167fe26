"""Runs the tool with which Prometheus checks metrics and rules."""

import subprocess
from pathlib import Path

from support.runner.needs import require_programs


def promtool(*arguments: str | Path, given: str = "") -> None:
    """Fail the test if promtool objects. Skip it if there is none, except in CI."""
    require_programs(
        "promtool", advice="It is in Debian's package promtool, or in prometheus before Debian 13."
    )
    done = subprocess.run(
        ["promtool", *arguments], input=given, capture_output=True, encoding="utf-8", timeout=60, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
