"""Which files belong to each suite of the Makefile, according to the marks in their `pytestmark`.

`-m` would import every file in every process first, so `--suite` reads the marks from the source.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import pytest

_PYTESTMARK: Final = re.compile(r"^pytestmark = .*(\n[ )\]].*)*", re.MULTILINE)


def _is_long(folder: str, marks: set[str]) -> bool:
    return bool(marks & {"slow", "search"}) or (folder == "tui" and "quick_screen" not in marks)


SUITES: Final[dict[str, Callable[[str, set[str]], bool]]] = {
    "quick": lambda folder, marks: not _is_long(folder, marks),
    "long": _is_long,
    "searches": lambda _, marks: "search" in marks,
    "server": lambda folder, marks: folder != "app" and (folder != "tui" or "server_screen" in marks),
}
"""Whether a suite has a file, given the name of its folder and its marks."""


def belongs(file: Path, suite: str) -> bool:
    statement = _PYTESTMARK.search(file.read_text("utf-8"))
    marks = set(re.findall(r"\bmark\.(\w+)", statement[0] if statement else ""))
    return SUITES[suite](file.parent.name, marks)


def one_in(every: int, items: list[pytest.Item]) -> Iterator[pytest.Item]:
    """The first test of each file, and every n-th after it."""
    seen: Counter[Path] = Counter()
    for item in items:
        if seen[item.path] % every == 0:
            yield item
        seen[item.path] += 1
