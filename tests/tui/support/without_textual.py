"""Runs the monitor's command in a process that fails if it loads Textual, as none of the forked ones has before."""

import os
import subprocess
import sys

from support.processes import forked

NO_TEXTUAL = """
import sys
from dura_tui.cli import main
code = main(sys.argv[1:])
loaded = [name for name in sys.modules if name.split(".")[0] == "textual"]
sys.exit(f"textual was loaded: {loaded[:3]}" if loaded else code)
"""


def run(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return forked.run(
        [sys.executable, "-c", NO_TEXTUAL, *arguments],
        capture_output=True,
        encoding="utf-8",
        timeout=60,
        check=False,
        env={**os.environ, "PYTHONIOENCODING": "utf-8", **environment},
    )
