"""The monitor is also right for a plain handler, and on a wide screen. `test_story.py` has the case in the core."""

import pytest

from tui.snapshots.story import on_dura, on_engine
from tui.snapshots.story_viewer import watch_story

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("program", "size"),
    [(on_engine, (80, 24)), (on_engine, (160, 45)), (on_dura, (160, 45))],
    ids=["on_engine-80x24", "on_engine-160x45", "on_dura-160x45"],
)
async def test_the_monitor_is_right_while_a_task_moves(path, engine, clock, monkeypatch, program, size):
    await watch_story(path, engine, clock, monkeypatch, program, size)
