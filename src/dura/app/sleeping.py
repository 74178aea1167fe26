"""When a sleep of a task ends."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from dura.app.running.run import TaskRun
from dura.checks import time_or_seconds
from dura.clock import seconds_between
from dura.text.durations import Duration


def end_of_sleep(run: TaskRun, duration: Duration | datetime) -> dict[str, Any]:
    """The arguments of `TaskRun.wanted` for a sleep."""
    end = time_or_seconds(duration, "duration")
    if isinstance(end, str):
        return {"timeout": seconds_between(run.engine.database.now(), end), "until": end}
    return {"timeout": end}
