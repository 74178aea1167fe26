"""The pools that have registered, and what they say about the steps that they execute."""

from __future__ import annotations

from dura.records import PoolRow, RegisteredTask, StepInProgress
from dura.store.queries.read_transaction import ReadTransaction


def pools(tx: ReadTransaction) -> tuple[PoolRow, ...]:
    """Return the registered pools, the newest first."""
    return ()


def registered_tasks(tx: ReadTransaction) -> tuple[RegisteredTask, ...]:
    """Return the tasks that pools know, by name."""
    return ()


def steps_in_progress(activity: str | None, claim_token: int) -> tuple[StepInProgress, ...]:
    """Read `runs.activity`, the step that began first at the top. It is empty if an earlier claim wrote it."""
    return ()
