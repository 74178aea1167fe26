"""After the operator's own action, the cursor and the status line go on to what comes next."""

import json

import pytest

from dura import DurableEngine
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.harness import ask, fill, go_to, running, says, table, text, tick, until

pytestmark = pytest.mark.sqlite


async def test_questions_are_answered_one_after_the_other(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    events = []
    for order in ("o1", "o2", "o3"):
        engine.spawn_task(name="refund", params={"order": order})
        events.append(ask(engine, claim(engine), f"Refund {order}?", {"type": "boolean"}))
        clock.advance(1)
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", events[0])
        assert text(pilot).splitlines()[-1].count("answer") == 1
        await pilot.press("i", "down", "y")
        await until(pilot, lambda: table(pilot).keys[1:] == tuple(events[1:]))
        await pilot.press("i", "down", "down", "y")
        await until(pilot, lambda: table(pilot).keys[1:] == (events[2],))
        assert "✓ answered" in text(pilot)
        await pilot.press("5")
        assert "✓ answered" not in text(pilot)
    answers = dict(rows(path, "SELECT event_name, payload FROM events"))
    assert [json.loads(answers[event])["answer"] for event in events if event in answers] == [True, False]


async def test_a_row_that_outlasts_the_action_leaves_a_ghost_later(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await pilot.press("3", "x", "y")
        await says(pilot, "✓ extended")
        key = table(pilot).key
        await tick(pilot, clock, 3)
        engine.cancel_task(shop.running)
        await until(pilot, lambda: table(pilot).ghost == key)
