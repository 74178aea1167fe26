"""Async tasks beside uvloop and nest_asyncio, which change asyncio for the whole process."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(
    sys.version_info >= (3, 14), reason="policies are deprecated, and nest_asyncio does not work"
)


@pytest.mark.parametrize(
    "way",
    [
        pytest.param(
            "uvloop", marks=pytest.mark.skipif(sys.platform == "win32", reason="Windows has no uvloop")
        ),
        "nest_asyncio first",
        "nest_asyncio later",
    ],
)
def test_steps_start_programs_and_are_interrupted(tmp_path: Path, way: str) -> None:
    program = Path(__file__).with_name("beside_libraries.py")
    done = subprocess.run(
        [sys.executable, program, tmp_path / "app.db", way],
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert done.returncode == 0, done.stderr
