"""The marks that put files into the suites of the Makefile."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from support.suites import SUITES, belongs

TESTS = Path(__file__).parents[1]


@pytest.mark.parametrize(
    ("folder", "source", "suites"),
    [
        ("engine", "", "quick server"),
        ("engine", "pytestmark = pytest.mark.crash\n\n\n@pytest.mark.slow\n", "quick server"),
        ("app", "import pytest\n\npytestmark = pytest.mark.slow\n", "long"),
        (
            "crash",
            "pytestmark = [\n    pytest.mark.crash,\n    pytest.mark.search,\n]\n",
            "long searches server",
        ),
        ("tui", "", "long"),
        ("tui", "pytestmark = [pytest.mark.quick_screen, pytest.mark.server_screen]\n", "quick server"),
    ],
    ids=range(6),
)
def test_the_marks_of_a_file_decide_its_suites(folder: str, source: str, suites: str, tmp_path: Path) -> None:
    (file := tmp_path / folder / "test_it.py").parent.mkdir()
    file.write_text(source)
    assert [suite for suite in SUITES if belongs(file, suite)] == suites.split()


def test_no_single_test_has_a_mark_that_counts_only_for_files() -> None:
    decorator = re.compile(r"^ *@pytest\.mark\.(slow|search|quick_screen|server_screen)\b", re.MULTILINE)
    assert [file for file in TESTS.rglob("test_*.py") if decorator.search(file.read_text("utf-8"))] == []
