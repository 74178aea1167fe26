"""Copies the programs of a release's manual, and its examples, into a folder of fixtures."""

import re
from pathlib import Path

SUFFIXES = (".md", ".py", ".html", ".ini", ".yml")

_QUOTED = ("README.md", "docs/howto/backups.md", "docs/howto/undo.md")
"""Tests take commands and outputs from the prose of these pages."""

_BLOCK = r"^(?:[^\n]*\bas `[\w/]+\.(?:py|ini)`:\n+|It prints:[^\n]*\n+)?```.*?^```$"
"""Matches a code block, with the line that says its file's name or that it is an output."""


def freeze(tree: Path, folder: Path) -> None:
    """Write each file with the ending `.txt`. Pages without code are left out."""
    for file in (tree / "README.md", *tree.glob("docs/**/*.md"), *tree.glob("examples/**/*")):
        name = file.relative_to(tree).as_posix()
        if file.suffix not in SUFFIXES or name == "docs/architecture.md":
            continue
        text = file.read_text("utf-8")
        if file.suffix == ".md":
            pattern = _BLOCK + r"|^[^\n]*`[^\n]*" * (name in _QUOTED)
            if not (parts := re.findall(pattern, text, re.MULTILINE | re.DOTALL)):
                continue
            text = "\n\n".join(parts) + "\n"
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / f"{name}.txt").write_text(text, "utf-8")
