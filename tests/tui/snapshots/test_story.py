"""The monitor's main displays and keys are right at every moment of a task's life, beside a real pool."""

from tui.snapshots.story import on_dura
from tui.snapshots.story_viewer import watch_story


async def test_the_monitor_is_right_while_a_task_moves(path, engine, clock, monkeypatch):
    await watch_story(path, engine, clock, monkeypatch, on_dura, (80, 24))
