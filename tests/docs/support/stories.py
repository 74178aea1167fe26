"""Runs an example that ends by itself."""

import os
import re
import sys
from pathlib import Path

from dura import DurableEngine
from support.processes import forked
from support.stores.stores import Address

BLOCKED_LOOP = r"the event loop that runs \d+ async tasks has been blocked .*\n(?:  .*\n)*"
"""On a busy machine, a library's first call may take a second of the event loop, and dura is right to say so."""


def run(example: Path, *arguments: str, temporary: Path | None, warning: str = "") -> list[str]:
    """Run an example, which must succeed and log nothing but this warning (a regular expression). Returns its output."""
    done = forked.run(
        [sys.executable, str(example), *arguments],
        env=None if temporary is None else {**os.environ, "TMPDIR": str(temporary)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert re.fullmatch(warning, re.sub(BLOCKED_LOOP, "", done.stderr)), done.stderr
    return done.stdout.splitlines()


def story(example: Path, path: Address, *, warning: str = "") -> list[str]:
    """Run an example on a file or a server, and check the store."""
    folder = path.parent if isinstance(path, Path) else None
    lines = run(example, str(path), temporary=folder, warning=warning)
    assert folder is None or list(folder.iterdir()) == [path]
    engine = DurableEngine(path, create=False)
    assert engine.check() == ()
    engine.close()
    return lines
