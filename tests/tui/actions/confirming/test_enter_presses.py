"""Enter alone never carries out an action, whichever dialog is open."""

import pytest
from textual.widgets import Input

from dura_tui.actions.registry import ACTIONS
from dura_tui.dialogs.actions.confirm import ActionDialog
from faults.damaged_stores.pressing import acting
from support.processes.scheduling import scheduled
from support.stores.claims import started
from support.stores.stores import dump
from tui.support.button import LIT
from tui.support.harness import (
    EVENT,
    ask,
    fail_in_step,
    fill,
    go_to,
    in_dialog,
    running,
    says,
    until,
)

pytestmark = pytest.mark.slow

OPENED = {
    "answer": "Refund it?", "emit": "Wakes   ", "requeue": "keeping the finished", "set": "as JSON",
    "spawn": "Type the name", "rerun": "Parameters", "send": "Yours is kept", "set-result": "Result, as JSON",
    "cancel": "Cancel the task",
}  # fmt: skip
"""What a dialog shows when it has read all that it needs."""

NEEDED = {
    "spawn": "a enter", "send": "a", "set-result": "1", "reschedule": "1", "answer": "down enter", "cleanup": "5",
}  # fmt: skip
"""The keys without which a dialog does not reach its end."""


@pytest.mark.sqlite
async def test_no_number_of_enter_presses_does_an_action_or_closes_its_dialog(path, engine, clock):
    shop = fill(engine)
    engine.cancel_task(shop.pending)
    declined = fail_in_step(engine, path, finished="load", failed="push")
    question = ask(engine, started(engine, name="refund"), "Refund it?", {"type": "boolean"})
    for queue in ("mail", "paused"):
        engine.spawn_task(name="job", params=None, queue=queue)
    engine.pause_queue("paused")
    scheduled(engine)
    clock.advance(1)
    # The view and the row of each action, in an order that needs few moves.
    places = {
        **dict.fromkeys(["spawn", "cleanup", "requeue", "acknowledge", "rerun"], ("5", shop.failed)),
        **dict.fromkeys(["extend", "cancel", "release", "stack", "send"], ("5", shop.running)),
        **dict.fromkeys(["wake", "reschedule"], ("5", shop.backed_off)),
        "set-result": ("5", declined),
        "emit": ("8", f"awaited\0{EVENT}"),
        "answer": ("4", question),
        "run-schedule": ("h", "nightly"),
        "pause": ("2", "mail"),
        "resume": ("2", "paused"),
        "set": ("7", "namespace\0feeds"),
        "delete": None,
    }
    assert places.keys() == ACTIONS.keys()
    before = dump(path)
    async with running(path, clock) as pilot:
        for name, place in places.items():
            if place:
                await go_to(pilot, *place)
            if name in ("set-result", "set"):
                await pilot.press("enter")
            await press_enter_to_the_end(pilot, name)
            assert dump(path) == before, name
            while len(pilot.app.screen_stack) > 1:
                await pilot.press("escape")


async def press_enter_to_the_end(pilot, name):
    await pilot.press(ACTIONS[name].hotkey)
    await says(pilot, OPENED.get(name, "esc close"))
    dialog = pilot.app.screen
    assert isinstance(dialog, ActionDialog), name
    await pilot.press("enter", "enter", "enter")
    assert pilot.app.screen is dialog, name
    if name == "cleanup":
        dialog.query_one("#age", Input).value = "0s"
        await says(pilot, "Type 5")
    await pilot.press(*NEEDED.get(name, "").split(), "enter", "enter")
    await says(pilot, LIT + ACTIONS[name].verb.capitalize())
    at_end = in_dialog(pilot)
    # Enter has reached a state that it does not change, so no further press can do more.
    for _ in range(2):
        await pilot.press("enter")
        assert (pilot.app.screen, pilot.app.focused, in_dialog(pilot)) == (dialog, None, at_end)
    assert str(dialog.command()).startswith("dura ")
    await pilot.press("ctrl+o")
    await until(pilot, lambda: pilot.app.clipboard == dialog.command() and not acting())
