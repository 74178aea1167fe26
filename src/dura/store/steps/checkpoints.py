"""Reads and stores checkpoints, the results of finished steps.

A checkpoint belongs to the task and not to a run, so every later attempt uses it.

A step's function runs between `check_and_read_outcome` and `keep_all`, outside any transaction. The first of
these stops a caller that has lost its claim before anything is computed. If the caller loses the claim during
the step, the result is still stored as long as the run can continue, because the next worker would otherwise
repeat the step.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from dura.base.states import LIVE, OutcomeKind, State
from dura.base.wait_traits import PRECEDES_CALL
from dura.db.connection import Connection
from dura.db.transaction import Insert, RetryIndividually, Transaction
from dura.errors import LeaseLost, StepConflict, TaskCancelledError, TaskNotFound
from dura.records.step_outcomes import CallKind, Provenance, Stored
from dura.store.claims.fencing import check_claim
from dura.store.claims.leases import renew_lease
from dura.store.steps.checkpoint_rows import peek, write
from dura.store.waits.question_json import doubted_call


class Holder(NamedTuple):
    """Identifies a worker's claim: the id of the claimed run, and its fencing token."""

    run_id: str
    token: int
    undoing: bool = False
    """Whether the run is executing its task's undo steps."""


def check_and_read_outcome(
    connection: Connection, task_id: str, step: str, holder: Holder | None
) -> Stored | None:
    """Return a step's stored outcome, or None if its function has to be called.

    Raise if the step must not run, for example because the claim is lost or the task was cancelled.
    """
    row = connection.execute(
        """
        SELECT t.state, c.checkpoint_name IS NOT NULL, c.state, c.kind, r.state, r.claim_token, t.ending IS NOT NULL,
               (SELECT 1 FROM waits WHERE task_id = t.task_id AND step_name = ?)
        FROM tasks t LEFT JOIN checkpoints c ON c.task_id = t.task_id AND c.checkpoint_name = ?
        LEFT JOIN runs r ON r.run_id = ? AND r.task_id = t.task_id
        WHERE t.task_id = ?
        """,
        (step, step, holder.run_id if holder else None, task_id),
    ).fetchone()
    if row is None:
        raise TaskNotFound(f"task {task_id} does not exist: step {step!r} was not run")
    task_state, found, value, kind, run_state, run_token, ending, waits = row
    if holder is not None:
        if run_state is None:
            raise TaskNotFound(f"task {task_id} has no run {holder.run_id}: step {step!r} was not run")
        check_claim(holder.run_id, run_state, run_token, holder.token)
        if ending and not holder.undoing:
            raise TaskCancelledError(f"task {task_id} is being cancelled: step {step!r} was not run")
    if found and kind != OutcomeKind.CANCELLED:
        return Stored(value, kind=kind)
    if task_state == State.CANCELLED:
        raise TaskCancelledError(f"task {task_id} was cancelled: step {step!r} was not run")
    if waits:
        _check_use(connection, task_id, step, may_doubt=True)
    return None


def used(connection: Connection, task_id: str) -> list[str]:
    """Return the names of a task's steps that have an outcome or are waiting."""
    rows = connection.execute(
        "SELECT checkpoint_name FROM checkpoints WHERE task_id = ? "
        "UNION ALL SELECT step_name FROM waits WHERE task_id = ?",
        (task_id, task_id),
    )
    steps = [step for (step,) in rows]
    if any(not isinstance(step, str) for step in steps):
        raise TypeError("the name of a step is not text")
    return steps


class Result(NamedTuple):
    """A step's result that is to be stored, with the claim of the run that computed it."""

    step: str
    value: str
    """The result as JSON."""
    run_id: str
    task_id: str
    token: int
    cached: bool
    """Whether the caller adds the step to its claim's step cache. If not, storing it invalidates all step caches."""
    lease_seconds: float | None = None
    """The length of the claim's lease, or None if it is unknown, in which case the lease is not renewed."""
    renew_at: str = ""
    """The time after which storing a result also renews the lease."""
    microseconds: int | None = None
    """How long the step took, if that was measured."""
    code: str | None = None
    role: str | None = None
    """With `code`, the step's `Provenance`. A checkpoint of the engine has none."""
    call: CallKind | None = None


_RESULTS: Final = Insert(
    """
    INSERT INTO checkpoints (task_id, checkpoint_name, state, owner_run_id, updated_at, microseconds, code, role, call)
    SELECT task_id, done.column1, done.column2, run_id, done.column3, CAST(done.column7 AS INTEGER),
           NULLIF(done.column8, ''), NULLIF(done.column9, ''), NULLIF(done.column10, '')
    FROM (VALUES %s) done CROSS JOIN runs
    WHERE run_id = done.column4 AND task_id = done.column5 AND +state = 'running' AND claim_token = done.column6
    AND (SELECT 1 FROM waits WHERE task_id = runs.task_id AND step_name = done.column1) IS NULL
    AND (SELECT ending FROM tasks WHERE task_id = runs.task_id) IS NULL
    ON CONFLICT (task_id, checkpoint_name) DO NOTHING
    """,
    "(?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
)
"""Inserts step results, but only for runs that may continue, so that their next step needs no check first.

With NOT EXISTS, a plan that PostgreSQL has made for an empty table could read all waits.
"""

_run_id: Final = attrgetter("run_id")
_rowcount: Final = attrgetter("rowcount")


def keep_all(tx: Transaction, results: Sequence[Result]) -> list[Stored | LeaseLost]:
    """Store the step results of several runs, and renew those of their leases that are due for renewal.

    Returns:
        For each result, the stored value, which differs if another caller stored one first. For a caller that
            has lost its claim, the error to raise once the transaction is committed.

    Raises:
        RetryIndividually: One of several results cannot be stored.
        EngineError: The only result cannot be stored.
    """
    tx.lock_runs(map(_run_id, results))
    stored: list[Stored | LeaseLost] = []
    values: list[object] = []
    characters = 0
    for (
        step,
        value,
        run_id,
        task_id,
        token,
        cached,
        lease_seconds,
        renew_at,
        took,
        code,
        role,
        call,
    ) in results:
        if lease_seconds is not None and renew_at < tx.now:
            renew_at = renew_lease(tx, run_id, token, lease_seconds)
        # sqlite3 binds an empty string much faster than None.
        values += (step, value, tx.now, run_id, task_id, token, took, code or "", role or "", call or "")
        characters += len(step) + len(value)
        stored.append(Stored(value, renew_at))
        tx.invalidates_claims |= not cached
    if sum(map(_rowcount, _RESULTS.execute(tx, values, 4 * characters))) == len(results):
        return stored
    if len(results) > 1:
        raise RetryIndividually
    tx.invalidates_claims = True
    [result] = results
    holder = Holder(result.run_id, result.token)
    provenance = None if result.code is None else Provenance(result.code, result.role)
    return [
        keep(
            tx,
            result.task_id,
            result.step,
            result.value,
            holder,
            None,
            result.microseconds,
            provenance,
            result.call,
        )
    ]


def keep(
    tx: Transaction,
    task_id: str,
    step: str,
    value: str,
    holder: Holder | None,
    owner_run_id: str | None,
    microseconds: int | None = None,
    provenance: Provenance | None = None,
    call: CallKind | None = None,
) -> Stored | LeaseLost:
    """Store one step's result unless it already has one, and return what is stored.

    If the claim is lost but the result could be stored, return the `LeaseLost` to raise after the commit.
    """
    tx.lock_tasks([task_id])
    if holder is None:
        lost = None
        _check_task(tx, task_id, step)
    else:
        lost = check_holder(tx, task_id, step, holder)
    _check_use(tx.connection, task_id, step)
    owner = holder.run_id if holder else owner_run_id
    write(
        tx, task_id, step, Stored(value), owner, microseconds=microseconds, provenance=provenance, call=call
    )
    # The step may have a wait left from polling, or from a rate limit that a deploy has removed.
    tx.execute("DELETE FROM waits WHERE task_id = ? AND step_name = ?", (task_id, step))
    stored = peek(tx.connection, task_id, step)
    assert stored is not None
    return lost or stored


def _check_task(tx: Transaction, task_id: str, step: str) -> None:
    row = tx.execute("SELECT state FROM tasks WHERE task_id = ?", (task_id,)).fetchone()
    if row is None:
        raise TaskNotFound(f"task {task_id} no longer exists: the result of step {step!r} was not stored")
    if row[0] == State.CANCELLED:
        raise TaskCancelledError(f"task {task_id} was cancelled: the result of step {step!r} was not stored")


def _check_use(connection: Connection, task_id: str, step: str, *, may_doubt: bool = False) -> None:
    row = connection.execute(
        "SELECT event_name, question, kind FROM waits WHERE task_id = ? AND step_name = ?", (task_id, step)
    ).fetchone()
    if row is None or (may_doubt and doubted_call(row[1]) is not None):
        return
    if row[2] not in PRECEDES_CALL:
        raise StepConflict(
            f"step {step!r} of task {task_id} waits for event {row[0]!r}; it cannot also run a "
            "function. Give each step a name of its own."
        )


def check_holder(tx: Transaction, task_id: str, step: str, holder: Holder) -> LeaseLost | None:
    """Check a claim before a step's result is stored, and raise if the result must not be stored.

    Return None if the claim is valid. If it is lost but the run can still continue, return the `LeaseLost` to
    raise after storing the result.
    """
    row = tx.execute(
        """
        SELECT r.state, r.claim_token, t.last_attempt_run = r.run_id
        FROM runs r JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = ? AND t.task_id = ?
        """,
        (holder.run_id, task_id),
    ).fetchone()
    if row is None:
        raise TaskNotFound(f"task {task_id} no longer exists: the result of step {step!r} was not stored")
    state, token, latest = row
    try:
        check_claim(holder.run_id, state, token, holder.token)
    except LeaseLost as error:
        if not latest or state not in LIVE:
            raise
        return LeaseLost(
            f"{error} The result of step {step!r} was stored anyway, so that the next worker does not "
            "repeat it."
        )
    return None
