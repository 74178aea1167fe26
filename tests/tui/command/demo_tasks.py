"""Reading the demo's store."""

from dura.monitor import Monitor
from dura.records import TaskQuery, TaskRow, Want


def tasks(monitor: Monitor, name: str) -> tuple[TaskRow, ...]:
    page = monitor.snapshot(Want(tasks=TaskQuery(name=name))).tasks
    assert page is not None
    return page.tasks
