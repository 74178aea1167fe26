"""Copying text: the sequence for the terminal, its form for tmux, and the file."""

import base64
import json
import os
import stat
import sys
from pathlib import Path
from random import Random

import pytest

from dura import DurableEngine
from dura.base.text.display import printable
from dura_tui.settings.config import Settings
from dura_tui.terminal import clipboard
from support.processes.waiting import wait_until
from support.scenarios.odd_values import odd_value
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.far_end import Terminal
from tui.support.harness import fill, go_to, monitor, running, says

pytestmark = pytest.mark.sqlite

BARE = "\x1b]52;c;b3JkXzE=\a"


def test_outside_tmux_the_sequence_is_left_as_it_is() -> None:
    assert clipboard.through_tmux(BARE, {"TERM": "xterm-256color"}) == BARE


@pytest.mark.parametrize("inside", [{"TMUX": "/tmp/tmux-0/default,1,0"}, {"TERM": "tmux-256color"}])
def test_inside_tmux_it_is_also_passed_through(inside: dict[str, str]) -> None:
    assert clipboard.through_tmux(BARE, inside) == f"{BARE}\x1bPtmux;\x1b{BARE}\x1b\\"


def test_what_terminals_would_drop_does_not_fit() -> None:
    assert clipboard.fits("a" * clipboard.MAX_TEXT_BYTES)
    assert not clipboard.fits("a" * (clipboard.MAX_TEXT_BYTES + 1))
    assert not clipboard.fits("é" * clipboard.MAX_TEXT_BYTES)
    longest = base64.b64encode(b"a" * clipboard.MAX_TEXT_BYTES).decode()
    assert clipboard.through_tmux(f"\x1b]52;c;{longest}\a", {})
    assert not clipboard.through_tmux(f"\x1b]52;c;{longest}aaaa\a", {})


def test_the_file_is_for_its_user_alone_and_replaces_the_last_one(tmp_path: Path) -> None:
    environment = {"XDG_CACHE_HOME": str(tmp_path)}
    assert clipboard.keep("first\r\n\ud800", environment) == clipboard.keep("second", environment)
    path = tmp_path / "dura-tui" / "copied.txt"
    assert path.read_text() == "second"
    assert sys.platform == "win32" or stat.S_IMODE(path.stat().st_mode) == 0o600
    assert os.listdir(path.parent) == ["copied.txt"]


@pytest.mark.posix(reason="on Windows, only privileged users make symbolic links")
def test_a_link_in_the_cache_is_not_followed(tmp_path: Path) -> None:
    target = tmp_path / "target"
    target.write_text("untouched")
    (tmp_path / "dura-tui").mkdir()
    (tmp_path / "dura-tui" / "copied.txt").symlink_to(target)
    clipboard.keep("secret", {"XDG_CACHE_HOME": str(tmp_path)})
    assert target.read_text() == "untouched"


def test_without_a_cache_folder_the_file_is_a_temporary_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").touch()
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    path = clipboard.keep("text", {"XDG_CACHE_HOME": str(tmp_path / "file")})
    assert (path.parent, path.read_text()) == (tmp_path, "text")


async def test_a_file_is_told_by_its_path(
    path: Address, engine: DurableEngine, clock: ManualClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    shop = fill(engine)
    async with running(path, clock, size=(160, 30), settings=Settings(clipboard="file")) as pilot:
        await go_to(pilot, "5", shop.failed)
        await pilot.press("y")
        await says(pilot, "written to", os.path.join("dura-tui", "copied.txt"))
        assert (tmp_path / "dura-tui" / "copied.txt").read_text() == shop.failed


async def test_a_copied_value_is_json_of_the_stored_one(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    chance = Random(1)
    value = [odd_value(chance, 1) for _ in range(60)]
    engine.set_state(namespace="feeds", key="odd", value=value)
    async with running(path, clock, size=(160, 30)) as pilot:
        await pilot.press("7")
        await says(pilot, "odd")
        await pilot.press("enter", "enter", "y")
        copied = monitor(pilot).clipboard
        assert printable(copied) == copied
        assert json.dumps(json.loads(copied)) == json.dumps(value)


def test_a_copied_id_reaches_the_terminal(path: Address) -> None:
    engine = DurableEngine(path)
    task = engine.spawn_task(name="charge_order", params=None)
    engine.close()
    terminal = Terminal("-m", "dura_tui", path, "--no-mouse")
    try:
        wait_until(lambda: "● live" in terminal.shown().text)
        terminal.press("5")
        wait_until(
            lambda: (
                f"charge_order  {task.task_id[-8:]}" in terminal.shown().text
                and "newest first" in terminal.shown().text
            )
        )
        terminal.press("y")
        encoded = base64.b64encode(task.task_id.encode())
        wait_until(lambda: b"\x1b]52;c;" + encoded + b"\a" in terminal.output)
        assert b"\x1b[?1003h" not in terminal.output
    finally:
        terminal.end()
