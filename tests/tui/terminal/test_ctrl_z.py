"""Ctrl-Z gives the terminal to the shell while no transaction is open, and `fg` brings the monitor back."""

import shlex
import shutil
import sys
from threading import Thread

import pytest

from dura import DurableEngine
from dura_tui.actions.writer import Operator
from dura_tui.terminal.open_transaction_count import STORE_USES
from dura_tui.widgets.inputs import JsonEditor
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import running, says, text
from tui.support.tmux import FOUND, Tmux

pytestmark = pytest.mark.sqlite


@pytest.mark.crash
@pytest.mark.skipif(FOUND is None or shutil.which("bash") is None, reason="needs tmux and bash")
def test_a_monitor_in_a_wrapper_comes_back_with_its_dialog_also_from_the_background(
    path: Address, engine: DurableEngine
) -> None:
    command = shlex.join([sys.executable, "-m", "dura_tui", str(path)])
    terminal = Tmux(["bash", "--norc", "+o", "history"], size=(80, 24))
    try:
        terminal.press(shlex.join(["sh", "-c", f"{command}; echo ended with $?"]), "Enter")
        terminal.says("● live")
        terminal.press("5", "s")
        terminal.says("esc close")
        terminal.press("C-z")
        terminal.says("Stopped")
        engine.spawn_task(name="newcomer", params=None)
        terminal.press("bg; echo $((6 * 7))nd", "Enter")
        terminal.says("42nd")
        terminal.press("fg", "Enter")
        terminal.says("esc close", "¹Overview")
        terminal.press("0")
        terminal.says("newcomer", "● live")
        terminal.press("q")
        terminal.says("ended with 0")
    finally:
        terminal.end()


def test_a_pause_waits_for_an_action_and_keeps_the_next_one_from_beginning(
    path: Address, engine: DurableEngine
) -> None:
    operator = Operator(str(path))

    def act() -> None:
        with operator.engine() as own:
            own.pause_queue("mail")

    with operator.engine(), STORE_USES.paused(0) as is_idle:
        assert not is_idle
    acting = Thread(target=act)
    with STORE_USES.paused(60) as is_idle:
        assert is_idle
        acting.start()
        acting.join(0.2)
        assert acting.is_alive()
    acting.join()
    assert engine.resume_queue("mail")


async def test_without_job_control_the_key_says_so_and_in_an_editor_it_undoes(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await pilot.press("e")
        editor = pilot.app.screen.query_one(JsonEditor)
        editor.focus()
        await pilot.pause()
        before = editor.text
        await pilot.press("7")
        assert editor.text != before
        await pilot.press("ctrl+z")
        assert editor.text == before
        assert "not suspended" not in text(pilot)
        await pilot.press("escape", "ctrl+z")
        await says(pilot, "not suspended: there is no shell")
