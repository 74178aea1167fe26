"""How `-m` chooses tests. pyproject.toml describes the marks."""

import re
from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path

import pytest


def usual_expression(arguments: list[str]) -> str:
    """What stands for a missing `-m`: the tests marked `release` run only if their file is named."""
    return "" if any(".py" in argument for argument in arguments) else "not release"


def cannot_match(file: Path, expression: str) -> bool:
    """Whether the expression is the name of a mark that the file does not mention.

    pytest would import every file in every process before it looked at a mark. That takes long, and needs packages that
    `make test` does not install.
    """
    return expression.isidentifier() and not re.search(rf"\bmark\.{expression}\b", file.read_text("utf-8"))


def combined(items: list[pytest.Item]) -> Iterator[pytest.Item]:
    """Of a test with the mark `combining`, the cases that `covering` chooses; all cases of the others."""
    marked: defaultdict[tuple[str, int], dict[tuple[str, ...], pytest.Item]] = defaultdict(dict)
    for item in items:
        if mark := item.get_closest_marker("combining"):
            case = tuple(item.callspec._idlist)  # It has one name for each `parametrize`.
            marked[item.nodeid.partition("[")[0], *mark.args][case] = item
    left_out = {
        cases[case]
        for (_, size), cases in marked.items()
        for case in cases.keys() - covering(list(cases), size)
    }
    return (item for item in items if item not in left_out)


def covering(cases: list[tuple[str, ...]], size: int) -> set[tuple[str, ...]]:
    """Choose few of these cases, so that each combination of the values of `size` parameters still occurs."""
    missing = {case: set(combinations(enumerate(case), size)) for case in cases}
    chosen = set()
    while covered := missing[best := max(missing, key=lambda case: len(missing[case]))]:
        chosen.add(best)
        missing = {case: left - covered for case, left in missing.items()}
    return chosen
