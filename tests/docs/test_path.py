"""A task takes the path that docs/architecture.md describes."""

from __future__ import annotations

import re
import sys
import threading
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import dura
from docs.pages import DOCS
from dura import ClaimedTask, DurableEngine, run_workers
from dura.monitor import Monitor
from dura.records import TaskQuery, Want

SOURCE = Path(dura.__file__).parents[1]


@pytest.mark.sqlite
def test_every_function_of_the_path_is_called(path: Path) -> None:
    section = (
        (DOCS / "architecture.md").read_text("utf-8").split("## The path of a task")[1].split("\n## ")[0]
    )
    named = re.findall(r"`(dura/[\w/]+\.py::[\w.]+)`", section)
    called: set[str] = set()

    def note(frame: FrameType, event: str, _: Any) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(str(SOURCE)):
            file = Path(frame.f_code.co_filename).relative_to(SOURCE)
            called.add(f"{file}::{frame.f_code.co_qualname}")

    sys.setprofile(note)
    threading.setprofile(note)
    try:
        run_tasks(path)
    finally:
        sys.setprofile(None)
        threading.setprofile(None)
    assert len(named) > 10
    assert [name for name in named if name not in called] == []


def run_tasks(path: Path) -> None:
    """Run a task that waits for an event, and one that fails; then look at the store."""
    engine, stop = DurableEngine(path), threading.Event()

    def wait(engine: DurableEngine, task: ClaimedTask) -> None:
        engine.checkpoint(task_id=task.task_id, step_name="first", fn=lambda: 1)
        engine.wait_for_event(run_id=task.run_id, task_id=task.task_id, step_name="wait", event_name="go")
        stop.set()

    def fail(engine: DurableEngine, task: ClaimedTask) -> None:
        engine.emit_event(event_name="go")
        raise ValueError("as it should")

    engine.spawn_task(name="wait", params=None)
    engine.spawn_task(name="fail", params=None, max_attempts=1)
    handlers = {"wait": wait, "fail": fail}
    run_workers(engine, handlers=handlers, worker_count=1, handle_signals=False, stop_event=stop)
    with Monitor(path) as monitor:
        monitor.snapshot(Want(tasks=TaskQuery()))
