"""Every example is short, and has a test of what it prints. Those of the released examples are in `tests/releases`."""

import re
from pathlib import Path

import pytest

from docs.support.pages import DOCS, ROOT, blocks

EXAMPLES = ROOT / "examples"
NAMES = sorted(path.stem for path in EXAMPLES.glob("*.py"))
TESTS = (Path(__file__), ROOT / "tests" / "releases" / "manual" / "test_examples.py")


def test_the_guide_to_the_engine_begins_with_its_example() -> None:
    first, *_ = blocks(DOCS / "howto" / "engine.md")
    assert (EXAMPLES / "engine_report.py").read_text().endswith(f'"""\n\n{first.text}')


@pytest.mark.parametrize("name", NAMES)
def test_example_is_short_says_how_to_run_it_and_is_tested(name: str) -> None:
    text = (EXAMPLES / f"{name}.py").read_text()
    assert len(text.splitlines()) < 80
    assert f"Usage: python examples/{name}.py [path or address]\n" in text
    assert any(re.search(rf'story\(\s*\w+ / "{name}.py"', file.read_text()) for file in TESTS)
