"""The advice for a command that does not exist, and for an application in place of the monitor's store."""

import pytest

from dura.cli.entry_point import main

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
