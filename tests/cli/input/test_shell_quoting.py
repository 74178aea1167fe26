"""A real shell, and then dura's own parser, read from every copied or suggested command what was meant."""

import json
import os
import re
import shutil
import sqlite3
import subprocess
from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Any

import pytest

from dura.actions.action import Request
from dura.actions.event_actions import Send
from dura.actions.queue_and_state_actions import DeleteState
from dura.actions.spawn_actions import SpawnOptions
from dura.base.text.display import printable
from dura.base.text.shell_quoting import command
from dura.cli import main
from dura.cli.commands import COMMANDS
from dura.cli.json_input import read_value
from dura.db.tables.moved_marker import Mark
from dura.records import Question
from dura_tui.actions.registry import ACTIONS
from dura_tui.actions.selection import Target
from dura_tui.actions.writer import commands
from dura_tui.cli import make_parser
from dura_tui.settings.bookmarks import Bookmark, bookmark_command
from support.scenarios.odd_values import odd_text, odd_value

pytestmark = pytest.mark.posix(reason="it asks bash; test_windows_shells.py asks the shells of Windows")

NOW = datetime(2026, 3, 1, 9, 30, 0, 1, tzinfo=UTC)
LATER = NOW.replace(year=2999)


def seen_by_shell(lines: Sequence[str], shell: str = "bash") -> list[list[str]]:
    """The arguments of each command. History expansion is on, as in a terminal."""
    assert [printable(line) for line in lines] == list(lines)
    script = [
        """dura() { printf '%s\\0' "$#" "$@"; }""",
        *(['dura-tui() { dura "$@"; }', "HISTFILE=", "set -o history -H"] if shell == "bash" else []),
        *lines,
    ]
    done = subprocess.run(
        [shell], input="\n".join(script).encode(), capture_output=True, check=True, timeout=60
    )
    assert done.stderr == b""
    words = (word.decode(errors="surrogateescape") for word in done.stdout.split(b"\0")[:-1])
    return [[next(words) for _ in range(int(count))] for count in words]


def parsed(words: list[str]) -> dict[str, Any]:
    return vars(COMMANDS[words[0]].parser().parse_words(words[1:]))


@pytest.mark.parametrize("shell", [name for name in ("bash", "zsh", "ksh") if shutil.which(name)])
def test_a_shell_reads_every_word_back(shell: str) -> None:
    chance = Random(1)
    meant = [[odd_text(chance) for _ in range(4)] for _ in range(500)]
    meant.append(["", "--name=", "--my key;echo hello=1", "caf\udce9.db", "it's\n!!"])
    assert seen_by_shell([command("dura", *words) for words in meant], shell) == meant


def test_printable_words_need_only_a_posix_shell() -> None:
    chance = Random(2)
    meant = [printable(odd_text(chance)) for _ in range(500)]
    assert seen_by_shell([command("dura", *meant)], "sh") == [meant]


def request_of(action: str, chance: Random) -> tuple[Request, dict[str, Any]]:
    """A request with odd names, and the arguments that its command must have."""
    a, b, value = odd_text(chance), odd_text(chance), odd_value(chance)
    option = f"-{b}x"  # Never `--`, for which there is no command.
    task = Target(task_id="task", run_id="run", claim_token=3)
    key = Target(namespace=a, key=b, written_at=NOW)
    named, names = chance.choice(
        [(Target(queue=a), {"queue": a}), (Target(schedule=a), {"action": action, "name": a})]
    )
    question = Question(
        step_name=a,
        event_name=option,
        text="?",
        details="null",
        form='{"type": "string"}',
        to=None,
        asked_at=NOW,
        expires_at=None,
    )
    options = SpawnOptions(key=option, priority=-1, delay=90.5)
    cases: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
        "emit": (
            {"target": Target(event_name=a), "payload": value},
            {"event": a, "payload": json.dumps(value)},
        ),
        "answer": (
            {"target": Target(task_id="task", question=question), "value": f"{a}x"},
            {"task": "task", "answer": f"{a}x", "question": option},
        ),
        "extend": ({"target": task, "until": LATER}, {"ids": ["run@3"], "until": LATER}),
        "requeue": ({"target": task, "from_step": option}, {"ids": ["run"], "from_step": option}),
        "cancel": ({"target": task, "undo": False}, {"ids": ["run@3"], "undo": False}),
        "acknowledge": ({"target": task}, {"ids": ["run"]}),
        "set-result": (
            {"target": Target(task_id="task", run_id="run"), "step": f"{a}x", "value": value},
            {"id": "run", "step": f"{a}x", "value": json.dumps(value)},
        ),
        "stack": ({"target": task}, {"id": "run"}),
        "spawn": (
            {"target": Target(name=a), "tasks": [{"name": a, "params": value} | options.arguments()]},
            {"name": a, "params": json.dumps(value), "key": option, "priority": -1, "delay": 90.5},
        ),
        "rerun": ({"target": task, "params": value}, {"id": "task", "params": json.dumps(value)}),
        "send": (
            {"target": task, "message": a, "topic": f"x{b}"},
            {"task": "task", "text": a, "topic": f"x{b}"},
        ),
        "wake": ({"target": task}, {"ids": ["run"]}),
        "reschedule": (
            {"target": task, "delay": NOW, "priority": -3},
            {"ids": ["run"], "delay": NOW, "priority": -3},
        ),
        "release": ({"target": task}, {"ids": ["run@3"]}),
        "pause": ({"target": named}, names),
        "resume": ({"target": named}, names),
        "run-schedule": ({"target": Target(schedule=a)}, {"action": "run", "name": a}),
        "set": (
            {"target": key, "value": value},
            {"namespace": a, "key": b, "value": json.dumps(value), "seen_at": NOW},
        ),
        "delete": ({"target": key}, {"namespace": a, "key": b, "seen_at": NOW}),
        "cleanup": ({"target": Target(), "before": NOW}, {"before": NOW}),
    }
    fields, arguments = cases[action]
    return ACTIONS[action].request(**fields), arguments | {"reason": f"x{b}"}


def test_the_command_of_every_action_has_the_values_of_its_request() -> None:
    chance, lines, meant = Random(3), [], []
    for action in list(ACTIONS) * 30:
        request, arguments = request_of(action, chance)
        path, actor = f"/{odd_text(chance)}", f"{odd_text(chance)}x"
        lines.append(commands([request], path, actor, arguments["reason"]) or "")
        meant.append(arguments | {"path": path, "actor": actor})
    for words, arguments in zip(seen_by_shell(lines), meant, strict=True):
        found = parsed(words)
        for name in found.keys() & {"payload", "value", "params"}:
            found[name] = json.dumps(read_value(name, found[name], None))
        assert {name: found[name] for name in arguments} == arguments


@pytest.mark.parametrize("names", [("--", "a"), ("a", "--"), ("--", "--"), ("--a=--", "-")])
def test_two_dashes_can_be_a_name(names: tuple[str, str]) -> None:
    request = DeleteState(target=Target(namespace=names[0], key=names[1]))
    [words] = seen_by_shell([commands([request], "/s.db") or ""])
    assert (parsed(words)["namespace"], parsed(words)["key"]) == names


@pytest.mark.parametrize("text", ["--", "-x", "--topic=a"])
def test_a_message_can_look_like_an_option(text: str) -> None:
    request = Send(target=Target(task_id="task"), message=text)
    [words] = seen_by_shell([commands([request], "/s.db") or ""])
    assert parsed(words)["text"] == text


def test_the_command_that_gives_a_result_names_the_task_if_no_run_was_shown() -> None:
    request = ACTIONS["set-result"].request(target=Target(task_id="task"), step="charge", value=1)
    [words] = seen_by_shell([commands([request], "/s.db") or ""])
    assert parsed(words)["id"] == "task"


def test_the_command_of_a_bookmark_has_its_path_and_filter() -> None:
    chance, parser = Random(4), make_parser()
    meant = [("-a.db", "--"), *((odd_text(chance), odd_text(chance)) for _ in range(200))]
    lines = [bookmark_command(path, Bookmark("tasks", line, "-age")) for path, line in meant]
    for words, (path, line) in zip(seen_by_shell(lines), meant, strict=True):
        found = parser.parse_args(words)
        assert [os.path.normpath(each) for each in found.paths] == [path]
        assert (found.view, found.filter, found.sort) == ("tasks", "-- " if line == "--" else line, "-age")


def test_a_command_in_a_message_names_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    chance, lines, paths = Random(5), [], []
    for number in range(20):
        path = f"-{odd_text(chance)}{number}.db".replace("`", "")
        with closing(sqlite3.connect(path)) as connection:
            connection.executescript("PRAGMA synchronous=OFF; CREATE TABLE orders (id)")
        assert main(["upgrade", "--", path]) == 3
        first, *rest = capsys.readouterr().err.splitlines()
        assert all(printable(line) == line for line in (first, *rest))
        assert all(line.startswith("      ") for line in rest)
        said = f"{first}\n{''.join(rest)}\n{Mark('1', 'leaving', 'other.db').refusal(path)}"
        suggested = re.findall(r"`(dura .*?)`", said)
        assert len(suggested) == 3
        lines += suggested
        paths += [path] * 3
    found = [os.path.abspath(parsed(words)["path"]) for words in seen_by_shell(lines)]
    assert found == [os.path.abspath(path) for path in paths]
