"""The marks that put files into the suites of the Makefile, and the sample of `make check`."""

import re
from collections import Counter
from itertools import combinations, product
from pathlib import Path
from types import SimpleNamespace

import pytest

from support.runner.suites import SERVER_CI, SLOW_REPEATS, SUITES, belongs, covering, is_in, name_of, one_in

pytestmark = pytest.mark.core

TESTS = Path(__file__).parents[2]


@pytest.mark.parametrize(
    ("folder", "source", "suites"),
    [
        ("store/claims", "", "rest server server-ci"),
        ("cli", "pytestmark = pytest.mark.crash\n\n\n@pytest.mark.core\n", "rest server server-rest"),
        ("app/steps", "import pytest\n\npytestmark = pytest.mark.core\n", "core server-ci"),
        (
            "model",
            "pytestmark = [\n    pytest.mark.crash,\n    pytest.mark.search,\n]\n",
            "rest searches server server-ci",
        ),
        ("tui/views", "", "rest server-rest"),
        ("tui", "pytestmark = [pytest.mark.core, pytest.mark.server_screen]\n", "core server server-ci"),
    ],
    ids=range(6),
)
def test_the_marks_of_a_file_decide_its_suites(folder: str, source: str, suites: str, tmp_path: Path) -> None:
    (file := tmp_path / "tests" / folder / "test_it.py").parent.mkdir(parents=True)
    file.write_text(source)
    assert [suite for suite in SUITES if belongs(file, suite)] == suites.split()


def test_ci_runs_every_file_and_folder_that_is_listed_for_servers():
    for name in SERVER_CI:
        files = list(TESTS.glob(name if name.endswith(".py") else f"{name}/**/test_*.py"))
        assert files, name
        for file in set(files) - {TESTS / each for each in SLOW_REPEATS}:
            assert belongs(file, "server-ci"), file
            assert belongs(file, "server") or is_in(file, "app", "testing"), file


def test_the_slow_repeats_run_on_a_server_before_a_release():
    assert {belongs(TESTS / name, "server-rest") for name in SLOW_REPEATS} == {True}


def test_the_files_that_wait_for_a_release_exist_and_are_not_in_the_core():
    listed = re.findall(
        r"(?m)^tests/(\S+)", (TESTS / "support/runner/before_a_release.txt").read_text("utf-8")
    )
    assert {belongs(TESTS / name, "rest") for name in listed} == {True}


def test_no_single_test_has_a_mark_that_counts_only_for_files() -> None:
    decorator = re.compile(r"^ *@pytest\.mark\.(core|search|server_screen)\b", re.MULTILINE)
    assert [file for file in TESTS.rglob("test_*.py") if decorator.search(file.read_text("utf-8"))] == []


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
    folders = {name_of(file).partition("/")[0]: False for file in TESTS.rglob("test_*.py")}
    folders |= {
        name_of(file).partition("/")[0]: True for file in TESTS.rglob("test_*.py") if belongs(file, "core")
    }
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


def test_each_commit_has_its_own_sample_and_together_they_have_every_test() -> None:
    items = [SimpleNamespace(nodeid=f"test_{file}.py::{test}") for file in range(20) for test in range(10)]
    samples = [[item.nodeid for item in one_in(5, str(commit), items)] for commit in range(50)]
    assert {len(sample) for sample in samples} == {40}
    assert len({tuple(sample) for sample in samples}) == 50
    assert set().union(*samples) == {item.nodeid for item in items}
    assert [item.nodeid for item in one_in(5, "0", items)] == samples[0]
    assert list(one_in(1, "0", items)) == items
