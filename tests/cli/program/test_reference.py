"""`--help` is the reference of the commands: it explains every argument, and fits a terminal of 80 columns."""

from argparse import ArgumentParser
from collections.abc import Callable
from pathlib import Path

import pytest

from cli.program.shop import run_command
from dura.cli.commands import COMMANDS, overall_help
from dura_tui.cli import make_parser

PARSERS = {"dura-tui": make_parser, **{name: command.parser for name, command in COMMANDS.items()}}


def too_long(text: str) -> list[str]:
    return [line for line in text.splitlines() if len(line) > 80]


@pytest.mark.parametrize("make", PARSERS.values(), ids=list(PARSERS))
def test_help_explains_every_argument_within_80_columns(
    make: Callable[[], ArgumentParser], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("PYTHON_COLORS", "0")
    parser = make()
    assert parser.description
    assert [action.dest for action in parser._actions if not action.help] == []
    # An example must stay on one line, and is longer with the quotes of Windows.
    assert too_long(parser.format_help().partition("\nexamples:\n")[0]) == []


def test_the_list_of_commands_fits_80_columns() -> None:
    assert too_long(overall_help()) == []


def test_the_help_ends_with_the_folder_of_the_manual(capsys: pytest.CaptureFixture[str]) -> None:
    folder = Path(run_command(capsys, "--help").out.splitlines()[-1])
    assert (folder.name, (folder / "reference" / "formats.md").is_file()) == ("docs", True)
