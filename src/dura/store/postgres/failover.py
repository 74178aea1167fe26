"""A failover to an asynchronous replica loses the last commits, but a claim from before them stays live.

Its holder has seen steps that the store no longer has. So each settlement names the steps that its claim has stored. If one is missing,
the run is handed back instead, and its next holder runs that step again. The hot path spares itself the check while the process has
only ever been connected to one running server.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from dura.log import logger_of
from dura.store.core.connection import Connection
from dura.store.core.settlement import Settlement

logger = logger_of("dura")

LOST_STEPS: Final = """
    SELECT step FROM unnest(?::text[], ?::text[]) stored (id, step)
    WHERE (SELECT true FROM checkpoints WHERE task_id = id AND checkpoint_name = step) IS NULL
"""
"""Takes what `named_in` returns."""


def named_in(settlements: Iterable[Settlement]) -> tuple[list[str], list[str]]:
    """The steps that settlements name: the id of each one's task, and its name."""
    task_ids: list[str] = []
    steps: list[str] = []
    for each in settlements:
        task_ids += [each.task_id] * len(each.steps)
        steps += each.steps
    return task_ids, steps


def checked(connection: Connection, settlement: Settlement) -> Settlement:
    """See `Backend.checked`."""
    if (lost := lost_step(connection, settlement.task_id, settlement.steps)) is None:
        return settlement
    logger.warning("%s: %s", settlement.name, lost)
    return settlement._replace(result=None, interrupted=True, delay=None)


def lost_step(connection: Connection, task_id: str, steps: Collection[str]) -> str | None:
    """Say which of a task's steps has lost its outcome, if one has."""
    row = connection.execute(LOST_STEPS, ([task_id] * len(steps), list(steps))).fetchone() if steps else None
    return (
        row
        and f"the server has lost step {row[0]!r} of task {task_id}, as in a failover, so that step runs again"
    )
