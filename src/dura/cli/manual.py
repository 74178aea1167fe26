"""Finds the manual's pages, which help texts name by paths such as `docs/reference/formats.md`."""

from __future__ import annotations

from importlib.resources import files
from pathlib import Path


def where_to_read() -> str:
    """Return the end of `dura --help`, which names the manual's folder. A frozen program has none, and gets ""."""
    package = files("dura")
    folders = [package / "docs"]
    if isinstance(package, Path) and package.parent.name == "src":
        folders.append(package.parents[1] / "docs")  # A checkout has the pages beside `src`.
    for folder in folders:
        if (folder / "index.md").is_file():
            return (
                f"\n\nThe manual begins with index.md in this folder, which help texts call docs:\n{folder}"
            )
    return ""
