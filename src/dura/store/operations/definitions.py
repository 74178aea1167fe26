"""Filling in what a task's definition says and its row lacks: the task was spawned by its name, or by code without a context.

The first worker that knows the definition does it, before the function begins. What the row has already stays. On a file, the claim
itself does it for a task without a limit or a deadline, which saves a commit.
"""

from __future__ import annotations

from typing import NamedTuple

from dura.clock import add_seconds
from dura.states import State
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.transitions import require_held
from dura.store.lifecycle.waking import LIMITED, make_pending
from dura.store.operations.checkpoints import Holder


class Rules(NamedTuple):
    """What a definition says about its tasks; None: nothing."""

    undoes: bool
    max_reclaims: int | None = None
    deadline_seconds: float | None = None
    limit_key: str | None = None
    limit_count: int | None = None
    limit_only_running: int | None = None


def fill_in(tx: Transaction, holder: Holder, rules: Rules) -> str:
    """Store the rules. A run that gets a limit is given back, to take its turn. Returns the task's deadline; empty if it has none."""
    run = require_held(tx, holder.run_id, holder.token)
    spawned_at, deadline = tx.execute(
        "SELECT enqueue_at, deadline_at FROM tasks WHERE task_id = ?", (run.task_id,)
    ).fetchone()
    if rules.deadline_seconds is not None:
        deadline = add_seconds(spawned_at, rules.deadline_seconds)
    tx.execute(
        """
        UPDATE tasks SET by_name = 0, undoes = ?, deadline_at = ?, max_reclaims = COALESCE(max_reclaims, ?),
                         limit_key = COALESCE(limit_key, ?), limit_count = COALESCE(limit_count, ?)
        WHERE task_id = ?
        """,
        (int(rules.undoes), deadline, rules.max_reclaims, rules.limit_key, rules.limit_count, run.task_id),
    )
    if rules.limit_only_running:
        tx.execute("UPDATE tasks SET limit_only_running = 1 WHERE task_id = ?", (run.task_id,))
    if rules.limit_key is not None:
        make_pending(tx, run._replace(linked=LIMITED), State.RUNNING)
    return deadline or ""
