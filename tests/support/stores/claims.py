"""Short ways to claimed tasks."""

from collections import deque
from collections.abc import Callable
from contextlib import contextmanager
from typing import Any

from dura import ClaimedTask, DurableEngine
from dura.store.claim_state.held_claim import claim_of, current


def claim(engine: DurableEngine, **wanted: Any) -> ClaimedTask:
    """Claim the best run, which has to be there."""
    task = engine.claim_task(**{"worker_id": "w1", **wanted})
    assert task is not None, "nothing to claim"
    return task


def started(engine: DurableEngine, *, lease: float = 60, **spawn: Any) -> ClaimedTask:
    """Spawn a task and claim it; nothing else may be claimable."""
    ref = engine.spawn_task(**{"name": "job", "params": None, **spawn})
    task = claim(engine, timeout_secs=lease)
    assert task.run_id == ref.run_id, "another run was claimable"
    return task


def at_once[R](engine: DurableEngine, call: Callable[[], R]) -> R:
    """Make all engine calls of `call` in one transaction: thousands of them are then quick."""
    result: list[R] = []
    engine.update_state(namespace="test", key="at once", fn=lambda _: result.append(call()))
    return result[0]


_recent: deque[object] = deque(maxlen=20)
"""Keeps the latest claims alive, so that a test can hold one in several blocks."""


@contextmanager
def holding(engine, task):
    """Make the task's claim the current one inside the block, as it is for a handler."""
    before = current.set(held := claim_of(engine.database, task))
    try:
        yield held
    finally:
        held.engine_calls.forget_steps()
        held.engine_calls.returned.clear()
        _recent.append(held)
        current.reset(before)
