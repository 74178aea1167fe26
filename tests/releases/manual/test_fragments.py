"""All code of the frozen manuals, whether or not a test runs it, uses public names, parameters and flags that still exist."""

import re
from pathlib import Path
from pkgutil import resolve_name

import pytest

from docs.calls import check_calls
from docs.support.pages import PUBLIC_API
from dura.cli import main
from releases.manual.manuals import MANUALS

BLOCKS = [
    block
    for manual in MANUALS.values()
    for name in sorted(manual.files)
    if name.endswith(".md")
    for block in manual.blocks(name)
]
COMMANDS = [
    (name, arguments)
    for block in BLOCKS
    if block.language in ("sh", "console", "ini", "")
    for name, arguments in re.findall(r"(?m)^(?:\$ |\S*/|.*manage\.py )?dura ([a-z-]+)([^#\n]*)", block.text)
    if name != "monitor"  # Only `manage.py dura` has that command.
]
"""The name and the arguments of each call of `dura` in a shell or a unit of systemd."""


def imported_names(text):
    """The names that a text imports from dura, with their modules. Programs in strings count too."""
    statement = r"(?m)^ *from (dura\w*(?:\.\w+)*) import (\([^)]*|[\w, ]+)"
    return {
        f"{module}.{name}"
        for module, names in re.findall(statement, text)
        for name in re.findall(r"\w+", names)
    }


@pytest.mark.parametrize(
    "texts",
    [
        *(manual.files.values() for manual in MANUALS.values()),
        [file.read_text("utf-8") for file in Path(__file__).parent.rglob("*.py")],
    ],
    ids=[*MANUALS, "their tests"],
)
def test_only_public_names_are_imported(texts):
    # The reference lists `Monitor` under its shorter name.
    public = {*PUBLIC_API["public_names"](), "dura.monitor.Monitor"}
    names = {name for text in texts for name in imported_names(text)}
    assert len(names) > 10
    assert names - public == set()
    assert [text for text in texts if re.search(r"(?m)^ *import dura[._]", text)] == []
    for name in names:
        resolve_name(name)


def test_calls_fit_their_signatures():
    for block in BLOCKS:
        if block.language == "python":
            check_calls(block)


def test_commands_have_their_flags(capsys):
    assert len(COMMANDS) > 40
    for name, arguments in COMMANDS:
        assert main([name, "--help"]) == 0
        offered = re.findall(r"--[\w-]+", capsys.readouterr().out)
        assert set(re.findall(r"--[\w-]+", arguments)) <= set(offered), f"dura {name}{arguments}"
