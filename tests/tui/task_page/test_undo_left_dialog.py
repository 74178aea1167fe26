"""Acknowledging the warning `undo_left` in the monitor."""

import pytest

from dura import Dura
from support.scenarios.left_undo import order_with_undo_left
from tui.support.harness import go_to, running, says

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


@pytest.mark.parametrize("place", ["problem", "task", "failures"])
async def test_the_dialog_names_the_undo_steps_and_acknowledges(path, engine, clock, place):
    app = Dura(path)
    app.use(engine)
    task_id = order_with_undo_left(app, "failed" if place == "failures" else "cancelled")
    async with running(path, clock) as pilot:
        await says(pilot, "not undone completely", "K acknowledge")
        if place == "task":
            await go_to(pilot, "5", task_id)
        elif place == "failures":
            await pilot.press("6")
        await pilot.press("K")
        await says(pilot, "`undo_left` warning for 1 task", "'refund'", "'release'")
        await pilot.press("y")
        await says(pilot, "acknowledged the" if place == "task" else "Acknowledged 1 ")
    assert not engine.acknowledge_task(task_id)
