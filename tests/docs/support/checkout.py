"""A reader's checkout, in which a page's set-up commands run without installing anything."""

import shutil
import subprocess
from pathlib import Path

from docs.support.pages import ENVIRONMENT, ROOT

_INSTALLERS = """
python3() { test "$1 $2" = "-m venv"; mkdir -p "$3/bin"; touch "$3/bin/activate"; }
pip() { test "$1" = install; test -f "$2/pyproject.toml"; }
make() { grep -q "^$1:" Makefile; python3 -m venv .venv; }
"""
"""Stand-ins for the commands that need a network. The tests' own environment is already in PATH."""


def copy_checkout(parent: Path) -> Path:
    """Copy the files at the top of the checkout, since a folder inside it would inherit their settings."""
    checkout = parent / "dura"
    checkout.mkdir()
    for pattern in ("Makefile", "*.toml", "*.ini", "*.cfg", "*.py"):
        for file in ROOT.glob(pattern):
            shutil.copy(file, checkout)
    return checkout


def folder_after(commands: str, checkout: Path) -> Path:
    """Run commands in a new shell in the checkout, and return the folder in which they leave the reader."""
    script = f"{_INSTALLERS}{commands}pwd"
    printed = subprocess.check_output(["bash", "-ec", script], cwd=checkout, env=ENVIRONMENT, timeout=60)
    return Path(printed.decode().strip())
