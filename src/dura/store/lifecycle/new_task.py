"""What the store needs to spawn a task."""

from __future__ import annotations

from typing import NamedTuple


class NewTask(NamedTuple):
    """A task to spawn. The first fields are columns of `tasks`, with the values that are stored there."""

    task_id: str
    last_attempt_run: str
    """The id of its first run."""
    task_name: str
    params: str
    idempotency_key: str | None
    retry_strategy: str | None
    max_attempts: int | None
    queue: str
    steps: str | None
    max_reclaims: int | None
    undoes: int
    parent_id: str | None = None
    parent_step: str | None = None
    limit_key: str | None = None
    limit_count: int | None = None
    by_name: int = 0
    """1 if the first worker that has a definition of the task fills in its options (see `definitions`)."""
    limit_only_running: int | None = None
    """1 if it gives up its place under the limit whenever it is parked."""

    # These belong to the run, or are counted from the time of the transaction.
    priority: int = 0
    delay_seconds: float = 0.0
    not_before: str = ""
    """When it may start, in place of a delay."""
    deadline_seconds: float | None = None
    kept_for: str = ""
    """The task whose later runs find this one by its key."""

    # These are stored only if a task has them.
    meta: str | None = None
    """JSON."""
    debounce_key: str | None = None
    debounce_seconds: float = 0.0
    debounce_at_most: float = 0.0
