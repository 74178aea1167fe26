"""`dura status --check`, and `--limit`."""

import os
import subprocess
import sys
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from cli.program.shop import Command
from dura import DurableEngine
from dura.base.clock import system_clock
from dura.cli import main
from dura.cli.commands import status
from dura.cli.commands.status import health_of, report
from dura.monitor.format.cells import cell
from dura.monitor.problems.problem import Kind, Problem, Severity
from support.stores.claims import claim
from support.stores.stores import Address


def abandon(path: Address) -> None:
    """Leave a task that has waited for an hour, and no worker."""
    with closing(DurableEngine(path, clock=lambda: system_clock() - timedelta(hours=1))) as engine:
        engine.spawn_task(name="send", params=None)


def problem(severity: Severity, text: str, advice: str = "") -> Problem:
    label, sentence = text.split(" ", 1)
    return Problem(
        kind=Kind.FAILED,
        severity=severity,
        weight=0,
        key=text,
        label=label,
        sentence=sentence,
        view="",
        advice=advice,
    )


def test_the_exit_code_follows_the_worst_problem(dura: Command, store: DurableEngine, path: Address) -> None:
    def check(code: int, word: str) -> None:
        text, document = dura("status", path, "--check"), dura("status", path, "--check", "--json")
        assert (text.code, document.code, dura("status", path).code) == (code, code, 0)
        assert text.out.startswith(f"{word.upper()}: ")
        assert document.json["check"] == word
        if code:
            assert document.json["problems"][0]["severity"] == word

    check(0, "ok")
    abandon(path)
    check(2, "critical")
    store.fail_run(run_id=claim(store).run_id, reason={"type": "KeyError"}, retryable=False)
    check(1, "warning")


def test_notices_are_well(capsys: pytest.CaptureFixture[str]) -> None:
    found = [problem(Severity.NOTICE, "1 question waits")]
    report(found, cell("○ no alarm  "))
    assert (health_of(found), capsys.readouterr().out) == (0, "OK: no alarm\nnotice: 1 question waits\n")


def test_the_first_line_has_the_worst_problem_and_no_performance_data(
    capsys: pytest.CaptureFixture[str],
) -> None:
    report(
        [
            problem(Severity.CRITICAL, "a|b hangs", "release it"),
            problem(Severity.WARNING, "2 failed"),
            problem(Severity.NOTICE, "1 question waits"),
        ],
        (),
    )
    assert capsys.readouterr().out.splitlines() == [
        r"CRITICAL: a\x7cb hangs (and 1 more problem)",
        "  release it",
        "warning: 2 failed",
        "notice: 1 question waits",
    ]


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["missing.db"], "missing.db"),
        ([], "PATH"),
        (["missing.db", "--limit", "x"], "--limit"),
        (["missing.db", "postgresql://ann:hunter2@127.0.0.1/shop"], "unrecognized"),
    ],
)
def test_a_check_that_cannot_be_made_is_unknown(dura: Command, arguments: list[str], said: str) -> None:
    text, document = dura("status", "--check", *arguments), dura("status", "--check", "--json", *arguments)
    assert (text.code, document.code, document.json["check"]) == (3, 3, "unknown")
    [line] = text.out.splitlines()
    assert line.startswith("UNKNOWN: ")
    for shown in (line, text.err, document.json["error"]):
        assert said in shown
        assert "hunter2" not in shown


def test_a_crash_is_unknown_and_not_a_warning(
    empty_store: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status, "problems", lambda *_: 1 / 0)
    assert main(["status", str(empty_store), "--check"]) == 3
    out, err = capsys.readouterr()
    assert out == "UNKNOWN: ZeroDivisionError: division by zero\n"
    assert "Traceback" in err


def test_the_result_survives_a_reader_that_has_left(tmp_path: Path) -> None:
    abandon(tmp_path / "store.db")
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w") as pipe:
        line = [sys.executable, "-m", "dura", "status", tmp_path / "store.db", "--check"]
        done = subprocess.run(line, stdout=pipe, stderr=subprocess.PIPE, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (2, b"")


def test_a_limit_holds_for_every_list(dura: Command, store: DurableEngine, path: Address) -> None:
    for number in range(7):
        store.spawn_task(name=f"name{number}", params=None)
        store.claim_task(worker_id=f"worker{number}", timeout_secs=600)
    short, usual = dura("status", path, "--limit", "2", "--json").json, dura("status", path, "--json").json
    assert [len(short[name]) for name in ("leases", "workers", "counts")] == [2, 2, 7]
    assert [len(usual[name]) for name in ("leases", "workers", "counts")] == [5, 7, 7]
    lists = dura("status", path, "--limit", "2").out.split("\n\n")[2:]
    assert [len(each.splitlines()) for each in lists] == [4, 4, 4]
    assert lists[0].startswith("Tasks by name (2 of 7)")
