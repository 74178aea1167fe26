"""What a worker tells the store about the end of a run."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, NamedTuple

from dura.records import ClaimedTask


class Settlement(NamedTuple):
    """How a handler ended: with a result, or with a reason for its failure."""

    run_id: str
    task_id: str
    queue: str
    name: str
    token: int | None
    linked: int
    """Whether the end of the task concerns others (see `waking.Run`)."""
    result: str | None = None
    """JSON; None: the attempt failed."""
    reason: str = "null"
    """JSON: why it failed."""
    retryable: bool = True
    delay: float | None = None
    """Seconds until the next attempt, in place of the task's own strategy. None: that applies."""
    undone: bool = False
    """Whether the handler has nothing left to undo, so that the task can end."""
    interrupted: bool = False
    """Whether the handler only has to resume later, after `delay`. Like a crash, that is no failure: the run keeps its attempt."""
    steps: Collection[str] = ()
    """The steps that the claim has stored, where a failover can lose commits (see `failover`)."""

    @classmethod
    def of(cls, task: ClaimedTask, result: str | None = None, **how: Any) -> Settlement:
        """That of a claimed run."""
        return cls(
            task.run_id, task.task_id, task.queue, task.name, task.claim_token, task.linked, result, **how
        )
