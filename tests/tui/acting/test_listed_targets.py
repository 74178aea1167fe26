"""A dialog about many tasks lists them one on each line, and still fits a small screen."""

from __future__ import annotations

import re

import pytest

from dura import DurableEngine
from support.claims import claim
from support.clocks import ManualClock
from support.stores import Address
from tui.harness import Screen, running, says, text


def listed(pilot: Screen) -> list[str]:
    """The orders that have a line of their own in the dialog."""
    return re.findall(r"│ +order (A-\d+) [0-9a-f]{8} +│", text(pilot))


@pytest.mark.parametrize(
    ("size", "count", "errors", "shown"), [((80, 24), 5, 1, 5), ((80, 24), 9, 3, 1), ((120, 35), 9, 3, 7)]
)
async def test_requeue_lists_as_many_tasks_as_leave_its_choices_in_sight(
    path: Address,
    engine: DurableEngine,
    clock: ManualClock,
    size: tuple[int, int],
    count: int,
    errors: int,
    shown: int,
) -> None:
    for number in range(count):
        task_id = engine.spawn_task(name="order", params={"id": f"A-{number}"}, max_attempts=1).task_id
        run_id = claim(engine).run_id
        engine.checkpoint(task_id=task_id, step_name="reserve", fn=str)
        engine.fail_run(run_id=run_id, reason={"type": f"Error{'ABC'[number % errors]}", "message": "gone"})
    async with running(path, clock, size=size) as pilot:
        await pilot.press("4")
        await says(pilot, "A-0")
        await pilot.press("asterisk", "R")
        await says(pilot, f"Type {count} to", "rerun from step", "from scratch", "will resume", "To confirm")
        assert len(set(listed(pilot))) == shown
        assert (f"… and {count - shown} more" in text(pilot)) == (shown < count)


async def test_emit_lists_its_tasks_above_the_payload(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for number in range(9):
        task_id = engine.spawn_task(name="order", params={"id": f"A-{number}"}).task_id
        run_id = claim(engine).run_id
        engine.await_event(run_id=run_id, task_id=task_id, step_name="pay", event_name=f"paid:{number}")
    async with running(path, clock, size=(80, 24)) as pilot:
        await pilot.press("3")
        await says(pilot, "A-0")
        await pilot.press("asterisk", "e")
        await says(pilot, "Type 9 to", "… and 5 more", "Emits 9 paid:…", "Payload of each", "To confirm")
        assert len(set(listed(pilot))) == 4
