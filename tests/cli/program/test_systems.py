"""The command as a program in the system's own shell: its streams, its paths, and the commands that it suggests."""

import json
import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from cli.program.shop import Command, Shop
from dura import DurableEngine
from dura.actions.event_actions import Emit
from dura.base.system.processes.processes import is_windows_shell
from dura.base.text.shell_quoting import quoted
from dura.cli import json_input
from dura.cli.command import CommandFailed
from dura_tui.actions.selection import Target
from dura_tui.actions.writer import commands
from support.processes.waiting import wait_until
from support.runner.needs import require_group

pytestmark = [pytest.mark.sqlite, pytest.mark.windows]

TEXT = "Zoë → 表 🚲"

PROGRAM = """\
import asyncio, os, pathlib, time
from dura import AsyncContext, Dura
import names

app = Dura(pathlib.Path(__file__).with_name("R&D $5 %OS%.db"))

async def charge():
    await asyncio.sleep(0)

def hang():
    pathlib.Path(__file__).with_name("hangs").touch()
    time.sleep(3600)

@app.task
async def order(ctx: AsyncContext):
    print("noise \\N{BICYCLE}")
    await ctx.step(names.STEP, charge)
    await ctx.step("ship", hang)
"""


def run(*words: Any, **variables: str) -> subprocess.CompletedProcess[bytes]:
    line = [sys.executable, "-m", "dura", *words]
    return subprocess.run(line, input=b"", env=os.environ | variables, capture_output=True, timeout=120)


def paste(line: str, given: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    """Run a command in cmd.exe or sh."""
    line = f"{quoted(sys.executable)} -m {line}"
    return subprocess.run(line, shell=True, input=given, capture_output=True, timeout=120)


@pytest.fixture
def pipe(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """The other end of standard input."""
    reader, writer = os.pipe()
    with open(reader) as stdin, open(writer, "wb", 0) as other_end:
        monkeypatch.setattr(sys, "stdin", stdin)
        yield other_end


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_what_powershell_writes_is_read_from_a_file_and_a_pipe(
    tmp_path: Path, pipe: Any, encoding: str
) -> None:
    # In UTF-16, U+021A has the byte of Ctrl-Z, and U+0A0D those of a line end. It is also longer than a pipe's buffer.
    value = {"name": f"{TEXT} \u021a \u0a0d" * 10_000}
    content = json.dumps(value, ensure_ascii=False, indent=2).replace("\n", "\r\n").encode(encoding)
    (tmp_path / "my params.json").write_bytes(content)
    assert json_input.read_value("params", None, str(tmp_path / "my params.json")) == value
    writing = threading.Thread(target=lambda: (pipe.write(content), pipe.close()))
    writing.start()
    assert json_input.read_value("params", None, "-") == value
    writing.join()


def test_a_silent_pipe_is_given_up(pipe: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_input, "PATIENCE", 0.05)
    pipe.write(b"[1,")
    with pytest.raises(CommandFailed, match="no data arrived through the pipe"):
        json_input.read_text("-", "params")


@pytest.mark.posix(reason="Windows has no pseudo-terminals with descriptors")
def test_macos_reads_a_terminal_without_poll(monkeypatch: pytest.MonkeyPatch) -> None:
    near, far = os.openpty()
    with open(near, "wb", 0) as keys, open(far), monkeypatch.context() as macos:
        keys.write(b"[1]\n\x04")
        macos.setattr(sys, "platform", "darwin")
        macos.delattr("select.poll")
        assert json_input.read_text(os.ttyname(far), "params") == "[1]\n"


@pytest.mark.parametrize("code_page", ["cp1252", "cp932"])
def test_output_survives_a_legacy_code_page(ready_file: Path, code_page: str) -> None:
    with closing(DurableEngine(ready_file)) as engine:
        engine.spawn_task(name=TEXT, params=None, queue=TEXT)
    done = run("status", ready_file, PYTHONIOENCODING=code_page)
    assert (done.returncode, done.stderr) == (0, b"")
    assert rb"\U0001f6b2" in done.stdout
    assert b"\r\r" not in done.stdout
    if sys.platform == "win32":
        assert not re.search(rb"\\u2[5-7]", done.stdout)


def test_metrics_are_utf_8_with_line_feeds(ready_file: Path) -> None:
    require_group("test", "prometheus_client")
    with closing(DurableEngine(ready_file)) as engine:
        engine.spawn_task(name="send", params=None, queue=TEXT)
    printed = run("metrics", ready_file, PYTHONIOENCODING="cp1252").stdout
    assert f'queue="{TEXT}"'.encode() in printed
    assert b"\r" not in printed


def test_the_null_device_is_not_asked_for_a_confirmation(
    dura: Command, shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    with open(os.devnull) as nothing:
        monkeypatch.setattr(sys, "stdin", nothing)
        done = dura("cancel", shop.path, shop.pending, shop.delayed)
    assert (done.code, done.err) == (0, "")


def test_a_copied_command_stores_its_value(dura: Command, tmp_path: Path) -> None:
    path, value = tmp_path / "R&D (1) 5%.db", {"a b": f'"{TEXT}" & $HOME | %OS% ^ \\'}
    DurableEngine(path).close()
    request, reason = Emit(target=Target(event_name="paid: 1"), payload=value), 'the "bank" took $5'
    assert paste(commands([request], str(path), reason=reason) or "").returncode == 0
    assert json.dumps(value) in json.dumps(dura("events", path, "--json").json)
    assert dura("audit", path, "--json").json["audit"][0]["value"]["reason"] == reason


def test_the_task_of_a_killed_worker_is_replayed_and_debugged_by_the_path_of_its_file(tmp_path: Path) -> None:
    folder = tmp_path / "my shop v1.2"
    folder.mkdir()
    (folder / "shop.py").write_text(PROGRAM)
    (folder / "names.py").write_text("STEP = 'charge'")
    app, store = f"{folder / 'shop.py'}:app", folder / "R&D $5 %OS%.db"
    with closing(DurableEngine(store)) as engine:
        engine.spawn_task(name="order", params={})
    line = [sys.executable, "-m", "dura", "worker", app]
    with subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as worker:
        try:
            wait_until(lambda: (folder / "hangs").exists() or worker.poll() is not None, within=120)
        finally:
            worker.kill()
    (folder / "names.py").write_text("STEP = 'pay'")
    done = run("replay", app, "--store", store)
    assert (done.returncode, done.stderr) == (1, b"")
    assert b"noise" not in done.stdout
    debugged = paste(done.stdout.decode().splitlines()[-1].strip(), b"p names.STEP * 2\nquit\n")
    assert (debugged.returncode, debugged.stderr) == (0, b"")
    assert b"'paypay'" in debugged.stdout


def test_a_missing_file_is_named(dura: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    done = dura("replay", f"{tmp_path / 'json.py'}:app")
    assert (done.code, done.err) == (2, f"dura: there is no file {tmp_path / 'json.py'}\n")


def test_git_bash_gets_the_quotes_of_sh(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MSYSTEM", "MINGW64")
    assert not is_windows_shell()
    assert quoted(r"C:\shop.db") == r"'C:\shop.db'"
