"""What the holder of a claim may do while its run executes, and the check that it still holds the claim.

A claim is live while its run is running and has the claim's token. A call with another token changes nothing
and raises an error (`require_held`). A call without a token only needs a running run, as in dura 1.3.0.

Each claim counts as a call of the task's function, which may then have undo steps to run, unless its worker
says otherwise. The first claim stores its token in `tasks.first_claim`. If that worker returns the run without
calling the function, it stores 0, and the next claim is the first one again. A worker that crashes says nothing,
so its claim counts. Any later claim stores NULL, which permanently counts as a call.
"""

import json
from collections.abc import Sequence
from typing import Final

from dura.base.states import State
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import (
    InvalidRunState,
    LeaseLost,
    TaskCancelledError,
    TaskNotFound,
)
from dura.store.waits.wake_runs import (
    RUN_COLUMNS,
    Run,
)

MAX_LOG_CHARS: Final = 20_000
"""Maximum number of characters kept of a run's log."""


NO_LONGER_HELD: Final = (InvalidRunState, TaskNotFound, TaskCancelledError)
"""The errors that a call on a run raises if the run was reclaimed, settled, cancelled or removed meanwhile."""


RUN_BY_ID: Final = f"""
    SELECT {RUN_COLUMNS}, r.state, r.claim_token FROM runs r JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = ?
"""  # noqa: S608 - constants


def require_held(tx: Transaction, run_id: str, token: int | None) -> Run:
    """Lock and return a run, after checking that the caller holds it.

    `token` is the caller's fencing token. If it is None, the run only has to be running.

    Raises:
        TaskNotFound: The run does not exist.
        TaskCancelledError: Its task was cancelled.
        LeaseLost: The caller's claim is no longer live.
        InvalidRunState: The run is not running (a call without a token).
    """
    tx.lock_runs([run_id])
    row = tx.execute(RUN_BY_ID, (run_id,)).fetchone()
    if row is None:
        raise TaskNotFound(
            f"run {run_id or '(empty)'} does not exist: its task was never spawned in this store, or cleanup removed it"
        )
    *run, state, claim_token = row
    check_claim(run_id, state, claim_token, token)
    return Run(*run)


def check_held(connection: Connection, run_id: str, token: int | None) -> None:
    """Raise as `require_held` does, but take no lock, which would keep the worker from renewing its lease."""
    row = connection.execute("SELECT state, claim_token FROM runs WHERE run_id = ?", (run_id,)).fetchone()
    if row is None:
        raise TaskNotFound(f"run {run_id} does not exist: cleanup has removed its task")
    check_claim(run_id, row[0], row[1], token)


def check_claim(run_id: str, state: str, row_token: int, token: int | None) -> None:
    """Raise unless the caller's token holds the run, which has `state` and `row_token`."""
    if state == State.CANCELLED:
        raise TaskCancelledError(f"run {run_id} was cancelled; its handler should stop")
    if token is not None and (state != State.RUNNING or row_token != token):
        raise LeaseLost(
            f"this worker no longer has the lease on run {run_id}: the run is "
            f"{state}{' under a different lease' if state == State.RUNNING else ''}. Either the lease "
            "expired, or the run's outcome was already stored."
        )
    if state != State.RUNNING:
        raise InvalidRunState(f"run {run_id} is {state}, not running")


def live_claims(connection: Connection, run_ids: Sequence[str]) -> dict[str, tuple[int, int]]:
    """For each of these runs that is running, return its token and whether its task is to end after its undo steps."""
    rows = connection.execute(
        """
        SELECT r.run_id, r.claim_token, t.ending IS NOT NULL
        FROM json_each(?) one CROSS JOIN runs r ON r.run_id = one.value CROSS JOIN tasks t ON t.task_id = r.task_id
        WHERE +r.state = 'running'
        """,
        (json.dumps(run_ids),),
    )
    return {run_id: (token, ending) for run_id, token, ending in rows}


def record_stop(tx: Transaction, run_id: str, token: int | None) -> None:
    """Record that the stop of its worker has cut a run short, if the claim is still held."""
    tx.lock_runs([run_id])
    tx.execute(
        """
        UPDATE runs SET lost = '{"at":"' || ? || '","worker":' || json_quote(substr(claimed_by, 1, 500))
            || ',"stopped":true}'
        WHERE run_id = ? AND claim_token = ? AND +state = 'running'
        """,
        (tx.now, run_id, token),
    )


def record_unreached(tx: Transaction, run_id: str, token: int, steps: str | None) -> None:
    """Store the finished steps (JSON) that the run's function no longer calls."""
    tx.execute("UPDATE runs SET unreached = ? WHERE run_id = ? AND claim_token = ?", (steps, run_id, token))


def record_progress(tx: Transaction, run_id: str, progress: str | None, lines: str) -> None:
    """Store a run's progress (JSON) and append `lines` to its log, of which only the end is kept."""
    tx.lock_runs([run_id])
    tx.execute(
        "UPDATE runs SET progress = COALESCE(:progress, progress), log = CASE WHEN :lines = '' THEN log "
        "ELSE substr(COALESCE(log, '') || :lines, max(length(COALESCE(log, '') || :lines) - :longest, 0) + "
        "1) END WHERE run_id = :run",
        {
            "progress": progress,
            "lines": lines.replace("\0", "\ufffd"),
            "longest": MAX_LOG_CHARS,
            "run": run_id,
        },
    )


def record_activity(tx: Transaction, run_id: str, token: int | None, activity: str) -> None:
    """Store the slow steps that a run is executing (JSON, or empty for none), unless it was claimed again."""
    tx.lock_runs([run_id])
    tx.execute(
        "UPDATE runs SET activity = ? WHERE run_id = ? AND claim_token = ?", (activity or None, run_id, token)
    )


HAS_BEGUN: Final = "(t.first_started_at IS NOT NULL AND COALESCE(t.first_claim, 1) != 0)"
"""SQL for whether a worker may have called the function of the task `t`."""


def has_begun(connection: Connection, task_id: str) -> bool:
    """Return whether a worker may have called the task's function."""
    found = connection.execute(f"SELECT {HAS_BEGUN} FROM tasks t WHERE t.task_id = ?", (task_id,)).fetchone()  # noqa: S608 - a constant
    return bool(found and found[0])


def is_first_claim(connection: Connection, task_id: str, token: int | None) -> bool:
    """Return whether no other claim may have called the task's function."""
    sql = "SELECT 1 FROM tasks WHERE task_id = ? AND first_claim = ?"
    return bool(connection.execute(sql, (task_id, token)).fetchall())


def record_not_called(tx: Transaction, task_id: str, token: int | None) -> bool:
    """Record that a live claim ends without having called the task's function.

    Returns True if no earlier claim has called the function either.
    """
    return bool(
        tx.changes("UPDATE tasks SET first_claim = 0 WHERE task_id = ? AND first_claim = ?", (task_id, token))
    )
