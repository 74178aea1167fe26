"""The answer dialog shows the whole question, and Enter does what its bottom border says."""

import json
from typing import Any

import pytest

from dura import DurableEngine
from dura.cli import main
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.button import LIT
from tui.support.harness import ask, go_to, running, says, text

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

FIELDS = {"type": "object", "properties": {"a": {"type": "integer"}, "b": {"type": "integer", "default": 2}}}
SENDS, GOES_ON = f"{LIT}Answer", "enter, then"

WALKS: dict[str, tuple[dict[str, Any], list[tuple[str, str]], Any]] = {
    "yes or no": ({"type": "boolean"}, [("enter y", "choose, then"), ("down down", f"{SENDS} No"), ("enter", SENDS)], False),
    "choices": (
        {"enum": ["red", "yellow"]},
        [("enter", "↑↓ choose"), ("down y", GOES_ON), ("enter", f"{SENDS} red"),
         ("down", f"{SENDS} yellow"), ("up enter r", GOES_ON), ("enter", SENDS)],
        "red",
    ),
    "line": ({"type": "integer"}, [("enter tab", "optional, for the audit"), ("enter 7", SENDS)], 7),
    "fields": (
        FIELDS | {"required": ["a"]},
        [("enter enter", "a is required."), ("1 enter", SENDS), ("enter", f"{LIT}Answer")],
        {"a": 1},
    ),
    "defaults": (FIELDS, [("enter enter", LIT), ("enter enter", LIT)], {}),
    "json": ({}, [("[", "enter new line"), ("enter ]", GOES_ON), ("enter", SENDS)], []),
}  # fmt: skip
"""By kind of form: the form, keys with the hint that follows them, and the answer that `y` then sends."""


async def test_enter_does_what_the_hint_says_and_only_y_sends(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    events = {
        name: ask(engine, started(engine, name="ship", params=None), name, form)
        for name, (form, _, _) in WALKS.items()
    }
    async with running(path, clock) as pilot:
        for name, (_, walk, answer) in WALKS.items():
            stored = ("SELECT payload FROM events WHERE event_name = ?", events[name])
            await go_to(pilot, "4", events[name])
            await pilot.press("i")
            for keys, hint in walk:
                await pilot.press(*keys.split())
                await says(pilot, hint)
            assert rows(path, *stored) == []
            await pilot.press("y")
            [(payload,)] = rows(path, *stored)
            assert json.loads(payload)["answer"] == answer


async def test_a_question_keeps_its_lines_and_a_long_one_scrolls_above_its_form(
    path: Address, engine: DurableEngine, clock: ManualClock, capsys: pytest.CaptureFixture[str]
) -> None:
    question = "\n".join(["Refund?", "👩\u200d💻 wrote:", *"abcdefg", "the end"])
    task = started(engine, name="ship", params=None)
    event = ask(engine, task, question, {"type": "boolean"})
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", event)
        await pilot.press("i")
        await says(pilot, "│  Refund?  ", "│  👩\u200d💻 wrote:  ", "○ Yes", "pgdn shows")
        assert "│  the end" not in text(pilot)
        await pilot.press("pagedown")
        await says(pilot, "│  the end", "choose, then")
    assert main(["answer", str(path), task.task_id]) == 0
    assert capsys.readouterr().out.startswith(f"{question}\n")
    assert main(["questions", str(path)]) == 0
    assert "Refund? ↵ 👩\u200d💻 wrote: ↵ a" in capsys.readouterr().out


async def test_either_of_two_classes_with_the_same_fields_can_be_chosen(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    members = [{"type": "object", "title": name, "properties": {}} for name in ("Approve", "Reject")]
    event = ask(engine, started(engine, name="expense", params=None), "Pay?", {"anyOf": members})
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", event)
        await pilot.press("i")
        await says(pilot, 'Answer: {"$Approve": {}} or {"$Reject": {}}')
        await pilot.press(*'{"$Reject":{}}', "enter")
        await says(pilot, SENDS)
        await pilot.press("y")
    [(payload,)] = rows(path, "SELECT payload FROM events WHERE event_name = ?", event)
    assert json.loads(payload)["answer"] == {"$Reject": {}}
