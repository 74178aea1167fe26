"""Finished tasks to clean up, and the statements that a cleanup sends."""

from datetime import timedelta
from typing import Any

from dura import ClaimedTask, DurableEngine
from support.stores.claims import started

DAY = timedelta(days=1)


def finish(engine: DurableEngine, **spawn: Any) -> ClaimedTask:
    task = started(engine, **spawn)
    engine.checkpoint(task_id=task.task_id, step_name="s", fn=lambda: "x" * 100, owner_run_id=task.run_id)
    engine.complete_run(run_id=task.run_id)
    return task


def transactions(statements: list[str]) -> list[list[str]]:
    """The statements of each transaction."""
    found: list[list[str]] = [[]]
    for statement in statements:
        if statement.startswith("BEGIN"):
            found.append([])
        found[-1].append(statement.strip())
    return found


def of_kind(statements: list[str], beginning: str) -> list[str]:
    return [statement for statement in statements if statement.startswith(beginning)]
