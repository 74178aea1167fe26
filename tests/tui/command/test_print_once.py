"""`dura-tui --once` and `--json`: output, exit codes, and that Textual is not loaded."""

import io
import json
import os
import subprocess
import sys
from contextlib import redirect_stdout
from importlib.metadata import version
from pathlib import Path

import pytest

from dura import DurableEngine
from dura.base.text.shell_quoting import quoted
from dura_tui.cli import main
from support.processes import forked
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import EVENT, Shop, fill
from tui.support.without_textual import NO_TEXTUAL, run


@pytest.fixture
def shop(ready_store: Address, clock: ManualClock) -> Shop:
    engine = DurableEngine(ready_store, clock=clock)
    shop = fill(engine)
    engine.close()
    return shop


def test_tables_are_printed_without_textual(path: Address, shop: Shop) -> None:
    done = run(str(path), "--once", COLUMNS="160")
    assert (done.returncode, done.stderr) == (0, "")
    for words in (
        "charge_order",
        shop.waiting,
        EVENT,
        "step approval",
        "ValueError: row 7 has no price",
        "web1:4711:1",
    ):
        assert words in done.stdout
    assert "\x1b" not in done.stdout


@pytest.mark.sqlite
def test_output_that_is_not_a_terminal_is_one_look_anyway_with_nothing_cut(path: Address, shop: Shop) -> None:
    done = run(str(path), COLUMNS="80")
    assert done.returncode == 0
    assert "Leases" in done.stdout
    assert "…" not in done.stdout
    assert all(line == line.rstrip() for line in done.stdout.splitlines())


def test_json_has_the_fields_of_the_dura_command(path: Address, shop: Shop) -> None:
    done = run(str(path), "--json")
    assert done.returncode == 0
    document = json.loads(done.stdout)
    assert document["file"]["path"] == str(path)
    assert {row["state"] for row in document["counts"]} == {
        "pending", "running", "sleeping", "completed", "failed", "cancelled",
    }  # fmt: skip
    assert [lease["task_id"] for lease in document["leases"]] == [shop.running]
    assert document["awaited"][0]["waiters"][0]["event_name"] == EVENT
    assert len(document["tasks"]) == 8
    assert document["events"][0]["payload"] == {"rows": 3}
    assert document["audit"] == []
    assert (document["next_page"], document["truncated"], document["as_text"]) == (None, [], [])


@pytest.mark.parametrize(
    ("view", "line", "words", "without"),
    [
        ("overview", "", ("Tasks", "Queues"), ("Leases", "Audit")),
        ("leases", "name:resize*", ("EXPIRES IN", "resize_image"), ("Sleeping",)),
        ("sleeping", "name:sync_crm", ("DUE IN", "retry", "sync_crm"), ("charge_order",)),
        ("tasks", "state:failed", ("STEPS", "✗ failed", "import_catalog"), ("resize_image",)),
        ("events", "", ("◆ awaited", "✓ emitted", "catalog.ready"), ("Leases",)),
        ("state", "", ("NAMESPACE", "feeds"), ("Tasks",)),
        ("failures", "", ("ValueError", "Latest failed attempts"), ("Queues",)),
        ("approvals", "", (EVENT, "approval"), ("catalog.ready",)),
        ("workers", "", ("web1:4711:1",), ("Queues",)),
        ("queues", "", ("DRAINS IN", "default"), ("Workers",)),
        ("audit", "", ("No operator has acted on this store.",), ("Tasks",)),
    ],
)
def test_each_view_is_printed_alone_with_its_filter(
    path: Address, shop: Shop, view: str, line: str, words: tuple[str, ...], without: tuple[str, ...]
) -> None:
    filtered = ("--filter", line) if line else ()
    done = run(str(path), "--once", "--view", view, *filtered, COLUMNS="160")
    assert (done.returncode, done.stderr) == (0, "")
    assert [word for word in words if word not in done.stdout] == []
    assert [word for word in without if word in done.stdout] == []


def test_the_json_of_the_overview_has_the_lists_of_all_runs(
    path: Address, shop: Shop, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([str(path), "--json", "--view", "overview"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert [lease["task_id"] for lease in document["leases"]] == [shop.running]
    assert [approval["task_id"] for approval in document["approvals"]] == [shop.waiting]
    assert document["waiting"] == 1
    assert all(document[name] for name in ("sleepers", "awaited", "events", "namespaces", "failure_groups"))


@pytest.mark.parametrize("reveal", [(), ("--reveal",)])
def test_json_says_whether_it_hides_secrets_and_hides_them_in_the_page_of_the_audit(
    path: Address, engine: DurableEngine, capsys: pytest.CaptureFixture[str], reveal: tuple[str, ...]
) -> None:
    engine.set_state(namespace="db", key="login", value={"password": "hunter2"}, actor="ann")
    assert main([str(path), "--json", *reveal]) == 0
    printed = capsys.readouterr().out
    document = json.loads(printed)
    assert ("hunter2" in printed, document["hidden"]) == (bool(reveal), not reveal)
    assert [(entry["actor"], entry["target"]) for entry in document["audit_page"]["entries"]] == [
        ("ann", "db/login")
    ]


def test_a_task_is_followed_in_a_locale_that_lacks_its_characters(path: Address, shop: Shop) -> None:
    with redirect_stdout(io.TextIOWrapper(pipe := io.BytesIO(), "ascii")):
        assert main([str(path), "--watch", shop.failed]) == 3
        assert shop.failed in pipe.getvalue().decode()


def test_the_json_of_a_view_holds_what_the_view_shows(path: Address, shop: Shop) -> None:
    document = json.loads(run(str(path), "--json", "--filter", "state:failed", "--sort", "name").stdout)
    assert [task["task_id"] for task in document["tasks"]] == [shop.failed]
    assert "leases" not in document


@pytest.mark.sqlite
@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("--view", "nope"), "there is no view 'nope': use one of overview, queues"),
        (("--view", "overview", "--filter", "a"), "cannot be filtered in printed output"),
        (("--view", "leases", "--sort", "age"), "--sort works only for the tasks view"),
        (("--filter", "nme:a"), "did you mean name?"),
    ],
)
def test_what_a_printed_view_cannot_do_is_refused(
    path: Address, shop: Shop, arguments: tuple[str, ...], words: str
) -> None:
    done = run(str(path), "--once", *arguments)
    assert (done.returncode, done.stdout) == (2, "")
    assert words in done.stderr


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (("missing.db",), 1, "no such file"),
        (("--once", "missing.db"), 1, "no such file"),
        (("--json", "."), 1, "dura-tui: "),
        ((), 2, "--demo"),
        (("--demo", "x.db"), 2, "leave out the path"),
        (("--refresh", "0", "x.db"), 2, "is not a number of seconds"),
        (("--refresh", "nan", "x.db"), 2, "is not a number of seconds"),
        (("--nope", "x.db"), 2, "unrecognized"),
        (("x.db", "--filter", "-queue:mail"), 2, f"write {quoted('--filter=-queue:mail')}"),
        (("x.db", "--sort", "-name"), 2, "write --sort=-name"),
    ],
)
def test_what_cannot_be_done_is_a_line_or_two_and_a_code(
    arguments: tuple[str, ...], code: int, words: str, tmp_path: Path
) -> None:
    done = forked.run(
        [sys.executable, "-m", "dura_tui", *arguments],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        cwd=tmp_path,
    )
    assert done.returncode == code
    assert words in done.stderr
    assert "Traceback" not in done.stderr
    assert done.stderr.startswith("dura-tui: ")
    assert len(done.stderr.splitlines()) == code
    assert list(tmp_path.iterdir()) == []


def test_the_version_is_that_of_the_distribution() -> None:
    assert run("--version").stdout == f"dura-tui {version('dura-tui')}\n"


@pytest.mark.slow
def test_the_demo_says_where_its_store_was_and_removes_it() -> None:
    done = run("--demo", "--once")
    assert done.returncode == 0, done.stderr
    [path] = [word.rstrip(";") for word in done.stderr.split() if word.endswith("shop.db;")]
    assert "it has been removed" in done.stderr
    assert path in done.stdout
    assert not Path(path).parent.exists()


@pytest.mark.sqlite
@pytest.mark.posix(reason="Windows has no device that is full")
@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="there is no device that is full")
@pytest.mark.parametrize("form", ["--once", "--json", "--help", "--version", "--print-config"])
def test_output_that_cannot_be_written_is_one_line_of_trouble(path: Address, shop: Shop, form: str) -> None:
    with open("/dev/full", "w") as full:
        done = forked.run(
            [sys.executable, "-m", "dura_tui", str(path), form],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            timeout=60,
            check=False,
        )
    assert done.returncode == 1
    assert done.stderr.startswith("dura-tui: ")
    assert "No space left" in done.stderr
    assert len(done.stderr.splitlines()) == 1


@pytest.mark.sqlite
@pytest.mark.posix(reason="it takes sh to close a standard stream")
@pytest.mark.parametrize("form", ["--once", "--help", "--version", "--print-config", "--watch=x"])
def test_a_closed_output_is_one_line_of_trouble(path: Address, shop: Shop, form: str) -> None:
    done = subprocess.run(
        ["sh", "-c", '"$0" -m dura_tui "$1" "$2" >&-', sys.executable, str(path), form],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 1
    assert done.stderr == "dura-tui: cannot print, because standard output is closed\n"


@pytest.mark.sqlite
@pytest.mark.posix(reason="it takes sh to close a standard stream")
@pytest.mark.parametrize("closed", ["<&-", ">&-", "<&- >&- 2>&-"])
def test_streams_that_were_closed_before_it_began_are_no_traceback(
    path: Address, shop: Shop, closed: str
) -> None:
    done = subprocess.run(
        ["sh", "-c", f'"$0" -m dura_tui "$1" {closed}', sys.executable, str(path)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert "Traceback" not in done.stderr
    assert done.returncode == (0 if closed == "<&-" else 1)


@pytest.mark.sqlite
def test_a_monitor_whose_input_and_output_are_the_null_device_looks_once_and_ends(
    path: Address, shop: Shop
) -> None:
    """Windows' `isatty` takes that device for a terminal."""
    command = [sys.executable, "-c", NO_TEXTUAL, str(path)]
    done = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, b"")


def test_a_legacy_code_page_gets_the_lists_of_a_store_whose_path_has_spaces(tmp_path: Path) -> None:
    path = tmp_path / "my shop.db"
    engine = DurableEngine(path)
    engine.spawn_task(name="注文", params=None)
    engine.close()
    command = [sys.executable, "-m", "dura_tui", str(path), "--view", "tasks"]
    environment = {**os.environ, "PYTHONIOENCODING": "cp1252", "COLUMNS": "250"}
    done = subprocess.run(
        command, capture_output=True, encoding="cp1252", env=environment, timeout=60, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert str(path) in done.stdout
    assert "\\u6ce8\\u6587" in done.stdout


@pytest.mark.sqlite
def test_an_encoding_without_the_signs_gets_escapes(path: Address, shop: Shop) -> None:
    command = [sys.executable, "-c", NO_TEXTUAL, str(path), "--once"]
    environment = {**os.environ, "PYTHONIOENCODING": "ascii", "COLUMNS": "160"}
    done = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert "charge_order" in done.stdout
