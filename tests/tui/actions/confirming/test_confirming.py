"""How an action is confirmed: by its letter, by a word in the bottom border, and by the keys that pressed buttons."""

import json
from typing import Any

import pytest
from rich.segment import Segment
from rich.style import Style
from textual.events import Key
from textual.widget import Widget

from dura import DurableEngine
from dura_tui.settings.theme import OURS
from dura_tui.terminal import typeahead
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.button import LIT
from tui.support.clicking import click
from tui.support.harness import (
    Screen,
    ask,
    caught_up,
    fill,
    go_to,
    gone,
    in_dialog,
    monitor,
    running,
    says,
    text,
    tick,
    until,
)
from tui.support.stored import audit, run_of

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

REFUND = "Refund 1200 EUR for order A-101?"


def question(engine: DurableEngine, **more: Any) -> str:
    return ask(engine, started(engine, name="refund", params=None), REFUND, {"type": "boolean"}, **more)


def answers(path: Address, event: str) -> list[bool]:
    found = rows(path, "SELECT payload FROM events WHERE event_name = ?", event)
    return [json.loads(payload)["answer"] for (payload,) in found]


def segments(pilot: Screen, words: str) -> list[Segment]:
    """The visible pieces of the line with these words, inside the dialog."""
    left, top, right, bottom = pilot.app.screen.query_one(".box").content_region.corners
    strips = [strip.crop(left, right) for strip in pilot.app.screen._compositor.render_strips()[top:bottom]]
    return [piece for strip in strips if words in strip.text for piece in strip if piece.text.strip()]


def contrast(style: Style | None) -> float:
    """The ratio between a text and its background, as WCAG defines it."""
    assert style is not None
    brightness = []
    for colour in (style.color, style.bgcolor):
        assert colour is not None
        parts = colour.get_truecolor().normalized
        red, green, blue = (x / 12.92 if x <= 0.04045 else ((x + 0.055) / 1.055) ** 2.4 for x in parts)
        brightness.append(0.2126 * red + 0.7152 * green + 0.0722 * blue + 0.05)
    return max(brightness) / min(brightness)


async def test_yes_or_no_is_chosen_with_the_arrows_and_confirmed_with_y(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    ways = {
        "down y": True, "down down y": False, "up y": False, "y y down y": True,
        "down enter y": True, "down down ctrl+s y": False, "down down tab tab y": False,
    }  # fmt: skip
    events = {keys: question(engine) for keys in ways}
    async with running(path, clock) as pilot:
        for keys, event in events.items():
            *first, last = keys.split()
            await go_to(pilot, "4", event)
            await pilot.press("i", *first)
            assert answers(path, event) == [], keys
            await pilot.press(last)
            assert answers(path, event) == [ways[keys]], keys


async def test_a_question_shows_its_details_and_is_answered_with_the_mouse(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    event = question(engine, timeout=50, details={"amount": 1200, "reason": "damaged"})
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", event)
        await pilot.press("i")
        await says(
            pilot,
            "╭─ refund ─",
            "? needs you ─╮",
            REFUND,
            "│  amount   1200",
            "│  reason   damaged",
            "expires in 50s",
        )
        await tick(pilot, clock, 8)
        assert "expires in 42s" in in_dialog(pilot)
        await click(pilot, "y  Answer")
        await click(pilot, "○ No", times=2)
        await says(pilot, "● No", f"{LIT}Answer No")
        assert answers(path, event) == []
        await click(pilot, "y  Answer No")
        assert answers(path, event) == [False]


async def test_a_question_says_that_it_is_no_longer_open_and_takes_no_answer(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task = started(engine, name="refund", params=None)
    event = ask(engine, task, REFUND, {"type": "boolean"})
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", event)
        await pilot.press("i")
        assert "no longer open" not in in_dialog(pilot)
        engine.answer_question(task_id=task.task_id, answer=True, actor="ann")
        await says(pilot, "this question is no longer open")
        await pilot.press("down", "down", "y")
        assert "y  Answer" not in text(pilot)
    assert answers(path, event) == [True]


async def at_once(pilot: Screen, *keys: str) -> None:
    """Send keys that were all pressed at the same moment, like those of a pasted text."""
    events = [Key(key, None) for key in keys]
    for event in events:
        event.time = events[0].time
        pilot.app.post_message(event)
    await caught_up(pilot)


async def test_a_held_letter_or_a_pasted_text_answers_no_question_and_confirms_nothing(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    events = [question(engine), question(engine)]
    shop = fill(engine)
    monkeypatch.setattr(typeahead, "_TEXT_SECONDS", 1e-9)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.backed_off)
        await at_once(pilot, "w", "enter", *"delay")
        await says(pilot, f"{LIT}Wake")
        await pilot.press("escape")
        await go_to(pilot, "4", events[0])
        for pasted in ("lynn", "nnnnn", "yyyy", "nanny", "y"):
            if len(pilot.app.screen_stack) == 1:
                await pilot.press("i")
            await at_once(pilot, *pasted)
            assert audit(path) == [], pasted
        await at_once(pilot, "down", "down", "y")
    assert [answers(path, event) for event in events] == [[False], []]


async def test_a_number_that_is_typed_after_the_last_field_replaces_the_one_before(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.running)
        await at_once(pilot, *"x30", "enter", "enter", *"45", "enter", "y")
    assert str(run_of(path, shop.running)["claim_expires_at"]).startswith("2026-01-01T00:01:45")


async def test_y_extends_from_the_number_and_the_deadline_counts_until_then(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for what in ("orders", "users"):
        engine.spawn_task(name="export", params={"what": what})
    task = claim(engine, timeout_secs=20)
    claim(engine, timeout_secs=600)
    async with running(path, clock) as pilot:
        await go_to(pilot, "3", task.run_id)
        await pilot.press("x")
        await says(pilot, "╭─ Extend the lease of export orders ─", f"{LIT}Extend")
        assert "The lease expires in 20s unless renewed" in in_dialog(pilot)
        await tick(pilot, clock, 6)
        assert "The lease expires in 14s" in in_dialog(pilot)
        await pilot.press("y")
        assert str(run_of(path, task.task_id)["claim_expires_at"]).startswith("2026-01-01T00:02:20")

        await pilot.press("x")
        engine.extend_claim(run_id=task.run_id, by_secs=294, claim_token=task.claim_token)
        await says(pilot, "The lease expires in 4m 54s")
        await pilot.press("enter", *"1day")
        assert " 1day " in in_dialog(pilot), "the y of a unit is text"
        await pilot.press("y")
    assert str(run_of(path, task.task_id)["claim_expires_at"]).startswith("2026-01-02T00:05:00")


async def test_the_words_in_the_border_can_be_clicked_and_so_can_the_button(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.backed_off)
        await pilot.press("w", "tab")
        await says(pilot, "optional, for the audit")
        await click(pilot, "esc close")
        await gone(pilot, "Wake sync_crm")
        await pilot.press("w")
        await tick(pilot, clock, 40)
        assert "The task wakes by itself in 50s" in in_dialog(pilot)
        await click(pilot, "tab next field")
        await pilot.press(*"why")
        await says(pilot, "enter, then")
        await click(pilot, "y  Wake")
        await says(pilot, "✓ woke sync_crm")
    assert [entry["reason"] for entry in audit(path)] == ["why"]


async def test_a_bulk_action_without_refusals_closes_and_reports_in_the_status_line(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for _ in range(6):
        task_id = engine.spawn_task(name="sync", params=None).task_id
        engine.cancel_task(task_id)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("asterisk", "R")
        await says(pilot, "Type 6", "6 cancelled tasks")
        await pilot.press("enter", "enter", "6", "enter", "enter")
        await says(pilot, f"{LIT}Requeue")
        assert rows(path, "SELECT DISTINCT state FROM tasks") == [("cancelled",)]
        await pilot.press("y")
        await until(pilot, lambda: len(pilot.app.screen_stack) == 1)
        assert text(pilot).splitlines()[-2] == " ✓ Requeued 6 tasks."
    assert rows(path, "SELECT DISTINCT state FROM tasks") == [("pending",)]


async def test_a_selected_row_has_one_legible_colour_and_a_refusal_the_red_of_the_theme(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.running)
        for name in (*OURS, "solarized-dark", "solarized-light"):
            monitor(pilot).theme = name
            await pilot.press("colon", *"tasks")
            row = segments(pilot, "▌")[1:]
            assert len({piece.style and piece.style.color for piece in row}) == 1, name
            assert min(contrast(piece.style) for piece in row) >= 4.5, name
            await pilot.press("escape")
        monitor(pilot).theme = "dura-safe-dark"
        await pilot.press("x", "5")
        engine.cancel_task(shop.running)
        await says(pilot, "has changed since you saw it")
        [refusal] = segments(pilot, "✗ extend lease refused")
        assert refusal.style is not None
        assert refusal.style.color is not None
        red = refusal.style.color.get_truecolor(monitor(pilot).ansi_theme).hex
        assert red == OURS["dura-safe-dark"][0].error


async def test_the_view_around_a_dialog_follows_the_terminal_and_the_status_line(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.backed_off)
        await pilot.press("w")
        monitor(pilot).main.tell("news")
        await says(pilot, "✓ news", "Wake sync_crm")
        await pilot.resize_terminal(100, 30)
        await until(pilot, lambda: "? help" in text(pilot).split("\n")[29])


async def test_a_dialog_shows_one_scrollbar_however_many_of_its_parts_scroll(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task = started(engine, name="paint", params=None)
    form = {"enum": [f"colour {number}" for number in range(30)]}
    event = ask(engine, task, "Which?\n" * 30, form, details=dict.fromkeys(form["enum"], 1))
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", event)
        for key in ("i", "shift+tab", "r"):
            await pilot.press(key)
            screen = pilot.app.screen
            scrolling = [part for part in screen.query(Widget) if part.show_vertical_scrollbar]
            assert len(scrolling) > 1
            assert (
                sum(part.vertical_scrollbar in screen._compositor.visible_widgets for part in scrolling) == 1
            )
