"""What `make test-released` takes of a release's tests, and what it says about exceptions. No address here is opened."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from released import history
from released.old_suite import excepting
from released.old_suite.pruning import ADDRESS, PRIVATE, fingerprints, prune

HELPERS = """
from dura import Dura, internal
SERVER = "postgresql://db/shop"
def public(): return Dura
def private(): return internal
"""
CONFTEST = """
import helpers
def plain(): ...
def tainted(): return helpers
"""


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("from helpers import private, public\ndef test_it(plain): public()", None),
        ("def test_it(): open('sqlite:///a.db')", None),
        ("from helpers import private, public\ndef test_it(): private()", PRIVATE),
        ("def test_it(app): app._lock", PRIVATE),
        ("def test_it(monkeypatch): monkeypatch.setattr('dura.store.BATCH', 1)", PRIVATE),
        ("def test_it(): run('from dura.store import core')", PRIVATE),
        (
            "from dura import internal\n@fixture(autouse=True)\ndef each(): internal\ndef test_it(): ...",
            PRIVATE,
        ),
        ("def test_it(tainted): ...", ADDRESS),
        ("def test_it(): run('helpers.py')", ADDRESS),
        ("from helpers import SERVER\n@cases([SERVER])\ndef test_it(): ...", ADDRESS),
        ("def test_it(user): f'POSTGRES://{user}@db'", ADDRESS),
        ("def test_it(): 'dbname=shop'", ADDRESS),
        ("def test_it(): {'ENGINE': 'django.db.backends.postgresql'}", ADDRESS),
    ],
    ids=range(13),
)
def test_a_test_is_removed_if_it_needs_a_private_name_or_an_address(
    source: str, reason: str | None, tmp_path: Path
) -> None:
    (tests := tmp_path / "tests").mkdir()
    for name, text in {"helpers": HELPERS, "conftest": CONFTEST, "test_a": source}.items():
        (tests / f"{name}.py").write_text(text)
    assert prune(tests, {"dura:Dura"}) == {"tests/test_a.py::test_it": reason}
    assert ("test_it" in (tests / "test_a.py").read_text()) is (reason is None)
    assert (tests / "helpers.py").read_text() == "\nfrom dura import Dura\n\ndef public(): return Dura\n\n"


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [
        ("OTHER = 2", "OTHER = 3", True),
        ("SIZE = 1", "SIZE = 2", False),
        ("== 1", "== 2", False),
        ("= 4", "= 5", False),
    ],
)
def test_a_test_is_repeated_only_if_nothing_that_it_uses_has_changed(
    old: str, new: str, is_same: bool
) -> None:
    source = (
        "SIZE = 1\nOTHER = 2\npytestmark = 4\ndef size(): return SIZE\ndef test_it(size): assert size == 1"
    )
    assert (fingerprints(source) == fingerprints(source.replace(old, new))) is is_same


@pytest.mark.parametrize(
    ("excepted", "code"), [(["fails"], 0), ([], 1), (["fails", "passes"], 1), (["fails", "gone"], 1)]
)
def test_the_exceptions_must_be_exactly_the_tests_that_fail(
    excepted: list[str], code: int, tmp_path: Path
) -> None:
    shutil.copy(excepting.__file__, tmp_path)
    (tmp_path / "exceptions.json").write_text(
        json.dumps({f"test_a.py::test_{name}": "Why." for name in excepted})
    )
    (tmp_path / "test_a.py").write_text("def test_fails(): assert False\ndef test_passes(): ...")
    (tmp_path / "pytest.ini").touch()
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "excepting", "--report-unused"],
        cwd=tmp_path, capture_output=True, text=True, check=False, timeout=100,
    )  # fmt: skip
    assert done.returncode == code, done.stdout + done.stderr
    assert ("Remove it from exceptions.toml" in done.stdout) is (len(excepted) == 2)


def test_without_git_or_the_commit_there_is_advice(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setitem(history.COMMITS, "0.0.0", "no-such-commit")
    assert "cannot be read" in history.missing("0.0.0")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "Install git" in history.missing("2.1.0")
