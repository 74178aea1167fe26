"""Input fields keep names and pasted text exactly, and never send control characters to the terminal."""

import json

import pytest
from textual.events import Paste
from textual.widgets import Input, TextArea

from dura import DurableEngine
from monitor.lists.monitored import park
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.button import LIT
from tui.support.harness import go_to, monitor, running, says, text, until

pytestmark = pytest.mark.sqlite

EVIL = "ok\x1b]0;title\x07\x9b31m\u202e\ttab\nend"
HELD = "\x1b\x07\x9b\u202e\t"


@pytest.fixture
def waiting(engine: DurableEngine) -> str:
    """A task of a hostile name that waits for an event of that name."""
    ref = engine.spawn_task(name=EVIL, params=None)
    task = claim(engine)
    park(engine, task, EVIL, 600)
    return ref.task_id


async def test_event_name_in_the_dialog_is_drawn_harmless_and_emitted_as_it_is(
    path: Address, engine: DurableEngine, waiting: str, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "8", f"awaited\0{EVIL}")
        await pilot.press("e")
        await says(pilot, "Wakes   ")
        assert not set(HELD) & set(text(pilot))
        await pilot.press("ctrl+t", "ctrl+s")
        await says(pilot, LIT)
        await pilot.press("y")
        await says(pilot, "woke 1 task")
        await until(pilot, lambda: engine.get_task(waiting).state == "pending")


async def test_name_in_the_filter_line_is_drawn_harmless_and_still_finds_its_tasks(
    path: Address, waiting: str, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await pilot.press("enter")
        await says(pilot, "1 to 1 of 1")
        await pilot.press("slash")
        await until(pilot, lambda: isinstance(monitor(pilot).focused, Input))
        await pilot.pause()
        assert not set(HELD) & set(text(pilot))
        await pilot.press("enter")
        await says(pilot, "1 to 1 of 1", waiting[-8:])


async def test_pasted_lines_of_a_payload_are_all_kept(
    path: Address, waiting: str, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "8", f"awaited\0{EVIL}")
        await pilot.press("e")
        await says(pilot, "Wakes   ")
        payload = monitor(pilot).screen.query_one("#payload", TextArea)
        assert payload.has_focus
        payload.text = ""
        pasted = '{\n  "by": "ann",\n  "ok": true\n}\n'
        payload.post_message(Paste(pasted))
        await until(pilot, lambda: payload.text == pasted)


async def test_what_a_terminal_could_obey_is_pasted_into_a_payload_as_its_json_escape(
    path: Address, waiting: str, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "8", f"awaited\0{EVIL}")
        await pilot.press("e")
        payload = monitor(pilot).screen.query_one("#payload", TextArea)
        payload.text = ""
        payload.post_message(Paste('"a\x9b31m\u202e\U000e0001"'))
        await until(pilot, lambda: payload.text == r'"a\u009b31m\u202e\udb40\udc01"')
        assert json.loads(payload.text) == "a\x9b31m\u202e\U000e0001"
        assert not set("\x9b\u202e") & set(text(pilot))
