"""The advice for a command that does not exist, and for an application in place of the monitor's store."""

from __future__ import annotations

from pathlib import Path

import pytest

from dura.cli.program import main
from dura_tui.cli import main as monitor

pytestmark = pytest.mark.sqlite


@pytest.mark.parametrize(
    ("word", "advice"),
    [
        ("tui", "run `dura-tui PATH`"),
        ("retry", "Did you mean `dura requeue`?"),
        ("workr", "Did you mean `dura worker`?"),
        ("banana", "`dura --help` lists the commands"),
    ],
)
def test_an_unknown_command_gets_advice(word: str, advice: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([word]) == 2
    assert capsys.readouterr().err.rstrip().endswith(advice)


@pytest.mark.parametrize("option", ["--once", "--watch=abcdef"])
@pytest.mark.parametrize(("path", "is_application"), [("shop:app", True), ("shop.db", False)])
def test_the_monitor_asks_for_a_store_in_place_of_an_application(
    path: str,
    is_application: bool,
    option: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    assert monitor([path, option]) == 1
    assert ("Pass the store's path, not the application" in capsys.readouterr().err) == is_application
