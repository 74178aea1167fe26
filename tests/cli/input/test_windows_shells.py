"""cmd.exe and PowerShell read from a suggested or copied command what was meant. Each is asked where it is installed."""

import json
import shutil
import subprocess
import sys
from itertools import product
from pathlib import Path
from random import Random

import pytest

from dura.actions.event_actions import Emit
from dura.actions.task_actions import Wake
from dura.base.text import shell_quoting
from dura.base.text.shell_quoting import MAX_LINE_CHARS
from dura.cli.commands import COMMANDS
from dura_tui.actions.selection import Target
from dura_tui.actions.writer import commands
from support.processes.shells import split
from support.scenarios.odd_values import odd_text, odd_value

pytestmark = pytest.mark.windows

SHARED = {
    r"C:\data\shop.db": r"C:\data\shop.db",
    r"C:\My Shop (old)\R&D.db": r'"C:\My Shop (old)\R&D.db"',
    r"\\server\c$\shop.db": r'"\\server\c$\shop.db"',
    r"C:\$Bin\a.db": r'C":\$"Bin"\a.db"',
    "C:\\a b\\": 'C":\\a b"\\',
    '--value={"a": "b & c"}': '--value="{""a"": ""b & c""}"',
    "--reason=costs $5, or 3%": '--reason="costs $"5", or 3%"',
    "--reason=%PATH%": '--reason="%"PATH"%"',
    "%PATH%": '%"PATH%"',
    "$HOME": '$"HOME"',
    "postgresql://ann@db/a%20b?x=1&y=2": '"postgresql://ann@db/a%20b?x=1&y=2"',
    "-a.b": '"-a.b"',
    "a,b": '"a,b"',
    "@a": '"@a"',
    "run@3": "run@3",
    "": '""',
}

ECHO = "import json, sys; print(json.dumps(sys.argv[1:]))"


@pytest.fixture(autouse=True)
def windows_shell(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("dura.base.text.shell_quoting", "support.processes.shells"):
        monkeypatch.setattr(f"{module}.is_windows_shell", lambda: True)


def odd_words() -> list[str]:
    chance = Random(1)
    texts = [odd_text(chance) for _ in range(300)]
    texts += map("".join, product(["a", "$", "%", "\\", '"', " &", "OS"], repeat=3))
    return [*SHARED, "--%", "1e3", "007", "\u201cq\u201d", *texts, *(f"--reason={text}" for text in texts)]


def test_usual_words_have_one_quoting_for_both() -> None:
    assert {word: shell_quoting.quoted(word) for word in SHARED} == SHARED
    assert all(map(shell_quoting.can_be_passed, SHARED))


@pytest.mark.skipif(sys.platform != "win32", reason="only Windows has cmd.exe")
def test_cmd_reads_every_word_back_that_can_be_passed() -> None:
    words = list(filter(shell_quoting.can_be_passed, odd_words()))
    assert len(words) > 800
    for start in range(0, len(words), 300):
        line = shell_quoting.command(sys.executable, "-S", "-c", ECHO, *words[start : start + 300])
        done = subprocess.run(line, shell=True, capture_output=True, check=True, timeout=60)
        assert json.loads(done.stdout) == words[start : start + 300]


@pytest.mark.skipif(shutil.which("pwsh") is None, reason="PowerShell 7 is not installed")
def test_powershell_reads_every_word_back(tmp_path: Path) -> None:
    # PowerShell takes `--%` for an instruction also in quotes.
    words = [word for word in odd_words() if word != "--%"]
    script = tmp_path / "echo.ps1"
    script.write_text("& " + shell_quoting.command(sys.executable, "-S", "-c", ECHO, *words), "utf-8-sig")
    done = subprocess.run(["pwsh", "-NoProfile", script], capture_output=True, check=True, timeout=120)
    assert json.loads(done.stdout) == words


def test_every_json_value_can_be_copied() -> None:
    chance = Random(2)
    for value in ['$(x) `y` %OS% "z" \\', *(odd_value(chance) for _ in range(200))]:
        line = commands([Emit(target=Target(event_name="paid"), payload=value)], r"C:\a b\s.db")
        *words, payload = split(line or "")
        assert words == ["dura", "emit", r"C:\a b\s.db", "paid"]
        assert json.loads(payload.removeprefix("--payload=")) == value


@pytest.mark.parametrize("reason", ["$(calc)", "a`b", "two\nlines", "x" * MAX_LINE_CHARS], ids=range(4))
def test_no_command_is_copied_that_one_of_them_would_misread(reason: str) -> None:
    assert commands([Wake(target=Target(run_id="r"))], "s.db", reason=reason) is None


def test_many_runs_are_divided_into_lines_that_cmd_takes() -> None:
    runs = [f"{number:050}" for number in range(200)]
    requests = [Wake(target=Target(run_id=run)) for run in runs]
    lines = (commands(requests, "s.db") or "").splitlines()
    assert max(map(len, lines)) <= MAX_LINE_CHARS
    assert [word for line in lines for word in split(line) if word.isdigit()] == runs


def test_examples_in_the_help_have_double_quotes() -> None:
    helps = "".join(command.parser().epilog or "" for command in COMMANDS.values())
    assert "'" not in helps
    assert '--params "{""order"": ""ord_17""}" --delay 1h' in helps
    assert '--json | jq ".why[-1].cause"' in helps
