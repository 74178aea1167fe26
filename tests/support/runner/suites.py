"""Which files belong to each suite of the Makefile, according to the marks in their `pytestmark`.

`-m` would import every file in every process first, so `--suite` reads the marks from the source.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import combinations
from pathlib import Path
from random import Random
from typing import Final

import pytest

_PYTESTMARK: Final = re.compile(r"^pytestmark = .*(\n[ )\]].*)*", re.MULTILINE)

_LISTED: Final = Path(__file__).with_name("server_ci.txt").read_text("utf-8")

SERVER_CI: Final = re.findall(r"(?m)^\w\S*", _LISTED)
"""The folders and files that CI runs on a server whatever their marks are."""

SLOW_REPEATS: Final = re.findall(r"(?m)^!(\S+)", _LISTED)
"""The files that CI leaves out on a server in spite of their mark or folder."""

SUITES: Final[dict[str, Callable[[Path, set[str]], bool]]] = {
    "core": lambda _, marks: "core" in marks,
    "rest": lambda _, marks: "core" not in marks,
    "searches": lambda _, marks: "search" in marks,
    "server": lambda file, marks: not is_in(file, "app", "testing", "tui") or "server_screen" in marks,
    # These two divide both `make test-postgres` and `make test-hosted`.
    "server-ci": lambda file, marks: _is_for_server_ci(file, marks),
    "server-rest": lambda file, marks: not _is_for_server_ci(file, marks),
}
"""Whether a suite has a file, given the file and its marks."""


def belongs(file: Path, suite: str) -> bool:
    statement = _PYTESTMARK.search(file.read_text("utf-8"))
    marks = set(re.findall(r"\bmark\.(\w+)", statement[0] if statement else ""))
    return SUITES[suite](file, marks)


def name_of(file: Path) -> str:
    """The path of a file within `tests`."""
    return file.as_posix().rpartition("/tests/")[2]


def is_in(file: Path, *places: str) -> bool:
    """Whether a file is one of these files, or lies in one of these folders. Their paths begin in `tests`."""
    return f"{name_of(file)}/".startswith(tuple(f"{place}/" for place in places))


def one_in(every: int, commit: str, items: list[pytest.Item]) -> Iterator[pytest.Item]:
    """Every n-th test of each file. The commit decides at which test each file begins."""
    seen: Counter[str] = Counter()
    for item in items:
        file = item.nodeid.partition("::")[0]
        if file not in seen:
            seen[file] = Random(f"{commit} {file}").randrange(every)
        if seen[file] % every == 0:
            yield item
        seen[file] += 1


def covering(cases: list[tuple[str, ...]], size: int) -> set[tuple[str, ...]]:
    """Choose few of these cases, so that each combination of the values of `size` parameters still occurs."""
    missing = {case: set(combinations(enumerate(case), size)) for case in cases}
    chosen = set()
    while covered := missing[best := max(missing, key=lambda case: len(missing[case]))]:
        chosen.add(best)
        missing = {case: left - covered for case, left in missing.items()}
    return chosen


def _is_for_server_ci(file: Path, marks: set[str]) -> bool:
    if name_of(file) in SLOW_REPEATS:
        return False
    return bool(marks & {"core", "search"}) or is_in(file, *SERVER_CI)
