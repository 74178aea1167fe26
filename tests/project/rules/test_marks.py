"""The marks that choose tests, and the layout of the test files."""

import os
import re
import sys
from collections import Counter
from itertools import combinations, product
from pathlib import Path

import pytest

from support.processes import forked
from support.runner.marks import cannot_match, covering

pytestmark = pytest.mark.core

TESTS = Path(__file__).parents[2]

CONFTEST = """
from support.runner.marks import cannot_match, usual_expression

def pytest_configure(config):
    config.option.markexpr = config.option.markexpr or usual_expression(config.args)

def pytest_ignore_collect(collection_path, config):
    return collection_path.match("test_*.py") and cannot_match(collection_path, config.option.markexpr) or None
"""

FILES = {
    "test_plain.py": "def test_plain(): pass",
    "test_long.py": "import pytest\npytestmark = pytest.mark.release\ndef test_long(): pass",
    "test_mixed.py": "import pytest\n@pytest.mark.core\ndef test_quick(): pass\ndef test_other(): pass",
}


@pytest.mark.parametrize(
    ("arguments", "chosen"),
    [
        ([], "other plain quick"),
        (["-m", "core"], "quick"),
        (["-m", "release"], "long"),
        (["-m", "not core"], "long other plain"),
        (["test_long.py"], "long"),
    ],
    ids=str,
)
def test_marks_choose_the_tests(arguments, chosen, tmp_path):
    for name, source in (FILES | {"conftest.py": CONFTEST}).items():
        (tmp_path / name).write_text(source)
    variables = {"PYTHONPATH": str(TESTS), "PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = forked.run(
        [sys.executable, "-m", "pytest", "--collect-only", "-q", *arguments],
        cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True, check=True, timeout=120,
    )  # fmt: skip
    assert sorted(re.findall(r"::test_(\w+)", done.stdout)) == chosen.split()


def test_only_a_test_file_gives_the_marks_that_choose_tests():
    """`cannot_match` would miss a mark that a helper gives."""
    mark = re.compile(r"\bmark\.(core|slow|release|server|borrowed|windows|search|root)\b")
    helpers = [file for file in TESTS.rglob("*.py") if not file.match("test_*.py")]
    assert [file for file in helpers if mark.search(file.read_text("utf-8"))] == []


def test_a_file_that_waits_for_a_release_is_slow_and_not_in_the_core():
    files = [file for file in TESTS.rglob("test_*.py") if not cannot_match(file, "release")]
    files.remove(Path(__file__))
    assert files
    assert [file for file in files if cannot_match(file, "slow") or not cannot_match(file, "core")] == []


@pytest.mark.parametrize(("size", "most"), [(2, 14), (3, 30)])
def test_a_part_of_a_product_has_every_combination_of_some_parameters(size, most):
    cases = list(product("abcdef", "xy", "xy", "12"))
    chosen = covering(cases, size)
    for places in combinations(range(4), size):
        found, expected = ({tuple(case[at] for at in places) for case in each} for each in (chosen, cases))
        assert found == expected
    assert len(chosen) <= most


def test_no_file_imports_a_test_file() -> None:
    # The text is searched, since programs in strings count too, and parsing all files would take seconds.
    statement = re.compile(
        r"""from [\w.]+ (?=import)|import (?:\([^)]*|[\w., ]+)|import_module\(["'][\w.]+"""
    )
    modules = {file.stem for file in TESTS.rglob("test_*.py")}
    found = [
        (file.name, text)
        for file in TESTS.rglob("*.py")
        for text in statement.findall(file.read_text("utf-8"))
        if "test_" in text and modules.intersection(re.findall(r"\w+", text))
    ]
    assert found == []


def test_the_core_has_a_file_of_each_folder_that_is_quick_and_needs_no_server() -> None:
    files = [file.relative_to(TESTS) for file in TESTS.rglob("test_*.py")]
    folders = {file.parts[0]: False for file in files}
    folders |= {file.parts[0]: True for file in files if not cannot_match(TESTS / file, "core")}
    assert {folder for folder, is_in_core in folders.items() if not is_in_core} == {
        "contrib",
        "platforms",
        "testing",
    }


def test_the_tests_and_the_source_have_small_folders() -> None:
    for root, most in (TESTS, 25), (TESTS.parent / "src", 15):
        files = [
            file for file in root.rglob("*.py") if file.name != "__init__.py" and "fixtures" not in file.parts
        ]
        sizes = Counter(file.parent for file in files)
        assert {folder: size for folder, size in sizes.items() if size > most} == {}
