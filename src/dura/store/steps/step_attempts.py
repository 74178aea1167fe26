"""Stores what a task's calls need besides an outcome, in `dura_calls` and `dura_failed_calls`.

A step that succeeds at its first attempt has no row, unless it has `once` or `irreversible`, or is an undo step.
The row without a name is about the code between the steps. A row has these independent parts:

- **Attempts:** how many have failed, when the next is due, and whether one is "abandoned", which means that dura
  has stopped waiting for it although its thread still runs. A failure is stored when it happens, so it counts
  however the run ends. A row with `tried = 0` says nothing about attempts.
- **A registered undo step.** It is committed with the task's next outcome, spawn or wait, so it costs no commit of
  its own. It survives a crash and a requeue, and a later replay only has to supply the step's function.
- **Where the function was** when its last run ended (`Owed`), in the row without a name.
- **An effect** (`irreversible_steps.py`), **a doubt** (`once_steps.py`) and **a saved sleep**
(`store/waits/saved_sleeps.py`).

`dura_failed_calls` is a history for people to read. A requeue keeps it, so it also shows where the task had failed.

dura writes nothing before an ordinary step, so no table says which calls a task has begun and not finished.
The evidence is a wait, a failed attempt, a slow step in `runs.activity`, or the calls at which the last run
ended.

A requeue that deletes a stored failure can keep a replay from reaching an undo step, which its row then still
names. Replaying the deleted failure instead could refund a charge that was never made.
"""

import json
from collections.abc import Sequence
from typing import Final, NamedTuple

from dura.base.clock import add_seconds
from dura.base.states import OutcomeKind
from dura.db.connection import Connection
from dura.db.statement import with_fragments
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, raised_by_dura
from dura.records.constants import NOT_STEPS
from dura.records.step_outcomes import Attempts, Owed, Provenance, UndoChanges
from dura.store.claims.fencing import require_held
from dura.store.steps.checkpoint_rows import has_kind
from dura.store.steps.checkpoints import Holder
from dura.values.stored_json import decode

_UNTRIED: Final = """
    tried = 0, failures = 0, pauses = 0, due_at = NULL, reason = NULL, allowed = NULL, begun_at = NULL,
    abandoned = 0, abandoned_at = NULL, abandoned_by = NULL, abandoned_until = NULL
"""


# --- attempts ---------------------------------------------------------------------------------------------------------


def postpone(
    tx: Transaction,
    holder: Holder,
    step: str,
    counted: Attempts,
    delay: float,
    reason: str | None,
    allowed: int | None = None,
    call: Failure | None = None,
    result_form: str | None = None,
) -> Attempts:
    """Store a step's attempt counts and when to retry it, and return the counts with that due time.

    Repeating this call counts nothing twice.

    Args:
        tx: The write transaction.
        holder: The caller's claim.
        step: The step's name in `dura_calls`.
        counted: The step's new counts.
        delay: Seconds until the next attempt.
        reason: Why the last attempt failed or paused.
        allowed: The step's maximum number of attempts. None for the code between steps, whose failures are
            counted by runs.
        call: The failed call to record, if there is one.
        result_form: The JSON Schema of the step's result, if it is known.
    """
    run = require_held(tx, holder.run_id, holder.token)
    due_at = add_seconds(tx.now, delay) if delay > 0 else None
    tx.execute(
        """
        INSERT INTO dura_calls (task_id, step_name, failures, pauses, due_at, reason, allowed, result_form)
        VALUES (?, ?, ?, ?, ?, ?, ?, ?)
        ON CONFLICT (task_id, step_name) DO UPDATE SET
            failures = excluded.failures, pauses = excluded.pauses, due_at = excluded.due_at, reason = excluded.reason,
            allowed = excluded.allowed, result_form = excluded.result_form, tried = 1
        """,
        (run.task_id, step, counted.failures, counted.pauses, due_at, reason, allowed, result_form),
    )
    if call is not None:
        record_failure(tx, run.task_id, holder.run_id, call)
    return counted._replace(due_at=due_at)


def record_provenance(tx: Transaction, task_id: str, step: str, provenance: Provenance) -> None:
    """Add the provenance of an unfinished step to its row, for a result that an operator may give it."""
    tx.execute(
        "UPDATE dura_calls SET code = ?, role = ? WHERE task_id = ? AND step_name = ?",
        (provenance.code, provenance.role, task_id, step),
    )


def record_last_call(
    tx: Transaction, task_id: str, run_id: str, call: Failure, result_form: str | None
) -> None:
    """Record the failed last attempt of a step. The caller must have locked the task.

    The step's result type is stored too, because an operator may still set its result.
    """
    record_failure(tx, task_id, run_id, call)
    _record_form(tx, task_id, call.step, result_form)


def abandon(tx: Transaction, holder: Holder, step: str, seconds_to_end: float | None = None) -> None:
    """Record that a call of a step is still executing, although its run has stopped waiting for it.

    If the process is supervised, `seconds_to_end` is the longest that it will still live. The step's next
    call waits until such a call has ended, so it replaces that call in the count instead of adding to it.
    """
    require_held(tx, holder.run_id, holder.token)
    tx.execute(
        """
        INSERT INTO dura_calls (task_id, step_name, abandoned, abandoned_at, abandoned_by, abandoned_until)
        SELECT task_id, ?, 1, ?, claimed_by, ? FROM runs WHERE run_id = ?
        ON CONFLICT (task_id, step_name) DO UPDATE SET
            abandoned = dura_calls.abandoned + CASE WHEN dura_calls.abandoned_until IS NULL THEN 1 ELSE 0 END,
            abandoned_at = excluded.abandoned_at, abandoned_by = excluded.abandoned_by,
            abandoned_until = excluded.abandoned_until, tried = 1
        """,
        (
            step,
            tx.now,
            None if seconds_to_end is None else add_seconds(tx.now, seconds_to_end),
            holder.run_id,
        ),
    )


def record_death(tx: Transaction, task_id: str, step: str, process: str, seconds: float = 0.0) -> None:
    """Record that the supervised process of an abandoned call has ended.

    The call counts as over after `seconds`, when any programs that it started have ended too. `process` is
    the common prefix of that process's worker ids.
    """
    tx.lock_tasks([task_id])
    until = add_seconds(tx.now, seconds)
    tx.execute(
        "UPDATE dura_calls SET abandoned_until = ? WHERE task_id = ? AND step_name = ? AND abandoned_until > ? "
        "AND substr(abandoned_by, 1, length(?)) = ?",
        (until, task_id, step, until, process, process),
    )


def record_return(tx: Transaction, task_id: str, step: str, *, is_supervised: bool = False) -> bool:
    """Record that an abandoned call has returned. Return False if a requeue or restart has deleted its record."""
    return bool(
        tx.changes(
            "UPDATE dura_calls SET abandoned = abandoned - 1, abandoned_until = CASE WHEN abandoned > 1 "
            "AND ? = 0 THEN abandoned_until END "
            "WHERE task_id = ? AND step_name = ? AND abandoned > 0",
            (int(is_supervised), task_id, step),
        )
    )


def make_due(tx: Transaction, task_id: str) -> None:
    """End the retry backoff of all steps of a task, so that they can be tried at once."""
    tx.execute("UPDATE dura_calls SET due_at = NULL WHERE task_id = ?", (task_id,))


def reset_attempts(tx: Transaction, task_ids: Sequence[str]) -> None:
    """Reset the attempt counts of all steps of these tasks.

    A step that is in doubt stays in doubt, and an abandoned call in a supervised process is still waited for.
    """
    picked = (json.dumps(task_ids),)
    _forget(
        tx,
        "task_id IN (SELECT value FROM json_each(?)) AND begun_at IS NULL AND abandoned_until IS NULL",
        picked,
    )
    tx.execute(
        """
        UPDATE dura_calls SET failures = 0, pauses = 0, abandoned = CASE
            WHEN abandoned_until IS NULL THEN 0 ELSE 1 END,
            due_at = CASE WHEN begun_at IS NOT NULL THEN due_at END, reason = CASE
                WHEN begun_at IS NOT NULL THEN reason END
        WHERE task_id IN (SELECT value FROM json_each(?))
        """,
        picked,
    )


def forget_step(tx: Transaction, task_id: str, step: str, result_form: str | None) -> None:
    """Forget the attempts of a step that an operator has given a result, and keep `result_form` for a correction."""
    _forget(tx, "task_id = ? AND step_name = ?", (task_id, step))
    if result_form is not None:
        _record_form(tx, task_id, step, result_form)


def _forget(tx: Transaction, condition: str, values: tuple[str, ...]) -> None:
    """Delete the attempts in some rows, and keep the other parts of those rows."""
    has_only_attempts = "COALESCE(undo_kind, effect, open_calls, sleep_until, finished_in) IS NULL"
    tx.execute(f"DELETE FROM dura_calls WHERE {condition} AND {has_only_attempts}", values)  # noqa: S608 - constants
    tx.execute(f"UPDATE dura_calls SET {_UNTRIED} WHERE {condition}", values)  # noqa: S608 - constants


def _record_form(tx: Transaction, task_id: str, step: str, result_form: str | None) -> None:
    tx.execute(
        """
        INSERT INTO dura_calls (task_id, step_name, result_form) VALUES (?, ?, ?)
        ON CONFLICT (task_id, step_name) DO UPDATE SET result_form = excluded.result_form, tried = 1
        """,
        (task_id, step, result_form),
    )


# --- failed calls -----------------------------------------------------------------------------------------------------

MAX_CALLS_PER_STEP: Final = 20
"""Maximum number of failed calls kept per step: the first, which often names the cause, and the latest ones."""

MAX_CALLS_PER_TASK: Final = 200
"""Maximum number of failed calls kept per task. The oldest are deleted first."""

_LAST_POSITION: Final = 2**62
"""Upper bound for a valid `position`. Larger values are damaged, and are ignored so that inserts still work."""


class Failure(NamedTuple):
    """A call of a step's function that has raised an exception or overrun its timeout."""

    step: str
    """The step's name in `dura_calls`."""
    number: int
    began_at: str
    ended_at: str
    error: str
    """The error as JSON, with `type`, `message` and `traceback`."""


def record_failure(tx: Transaction, task_id: str, run_id: str, call: Failure) -> None:
    """Record a failed call of a task that the caller has locked. Recording the same call again has no effect."""
    added = tx.execute(
        """
        INSERT INTO dura_failed_calls (task_id, position, run_id, step_name, number, began_at, ended_at, error)
        VALUES (?, (SELECT COALESCE(MAX(position), 0) + 1 FROM dura_failed_calls WHERE task_id = ? AND position < ?),
                ?, ?, ?, ?, ?, ?)
        ON CONFLICT DO NOTHING RETURNING position
        """,
        (task_id, task_id, _LAST_POSITION, run_id, *call),
    ).fetchall()
    if added and added[0][0] > MAX_CALLS_PER_STEP:
        _trim(tx, task_id, call.step)


def rewind_failures(tx: Transaction, task_id: str) -> None:
    """Mark a task's failed calls as no longer showing its progress, because it restarts from an earlier step."""
    tx.execute("UPDATE dura_failed_calls SET rewound = 1 WHERE task_id = ?", (task_id,))


def forget_failures(tx: Transaction, task_id: str) -> None:
    """Delete all recorded failed calls of a task."""
    tx.execute("DELETE FROM dura_failed_calls WHERE task_id = ?", (task_id,))


def _trim(tx: Transaction, task_id: str, step: str) -> None:
    rows = tx.execute(
        "SELECT position, step_name = ? FROM dura_failed_calls WHERE task_id = ? ORDER BY position",
        (step, task_id),
    ).fetchall()
    of_step = [position for position, is_same_step in rows if is_same_step]
    surplus = of_step[1 : 1 - MAX_CALLS_PER_STEP]
    surplus += [position for position, _ in rows if position not in surplus][:-MAX_CALLS_PER_TASK]
    for position in surplus:
        tx.execute("DELETE FROM dura_failed_calls WHERE task_id = ? AND position = ?", (task_id, position))


# --- undo steps -------------------------------------------------------------------------------------------------------

UNDO_STEPS: Final = (
    "SELECT step_name, undo_kind FROM dura_calls WHERE task_id = ? AND undo_kind IS NOT NULL "
    "ORDER BY undo_position, step_name"
)


def undo_steps(connection: Connection, task_id: str) -> tuple[str, ...]:
    """Return the names of a task's undo steps, in the order of their registration."""
    return tuple(step for step, _ in connection.execute(UNDO_STEPS, (task_id,)).fetchall())


def record_undo_steps(tx: Transaction, task_id: str, changes: UndoChanges) -> None:
    """Store the changes to the undo steps of a task that the caller has locked."""
    for step, row in changes.added.items():
        tx.execute(
            """
            INSERT INTO dura_calls (task_id, step_name, tried, undo_kind, undo_position) VALUES (?, ?, 0, ?, ?)
            ON CONFLICT (task_id, step_name) DO UPDATE SET
                undo_kind = excluded.undo_kind, undo_position = excluded.undo_position
            """,
            (task_id, step, row.kind, row.position),
        )
    for step in changes.removed:
        row_key = (task_id, step)
        if not tx.changes(
            "DELETE FROM dura_calls WHERE task_id = ? AND step_name = ? AND tried = 0", row_key
        ):
            tx.execute(
                "UPDATE dura_calls SET undo_kind = NULL, undo_position = NULL WHERE task_id = ? AND step_name = ?",
                row_key,
            )


# --- where a task's function is ---------------------------------------------------------------------------------------


class SlowStep(NamedTuple):
    """A step that a worker has recorded in `runs.activity` because it has been executing for a while."""

    name: str
    first_name: str
    is_current: bool
    """Whether the step was recorded under the run's latest claim."""


def record_owed(tx: Transaction, task_id: str, owed: Owed | None) -> None:
    """Store where a task's function was when its run ended, or with None that this is unknown."""
    if owed is None:
        tx.execute("UPDATE dura_calls SET open_calls = NULL WHERE task_id = ? AND step_name = ''", (task_id,))
        return
    tx.execute(
        """
        INSERT INTO dura_calls (task_id, step_name, tried, last_finished, open_calls, hung, may_hide_undo)
        VALUES (?, '', 0, ?, ?, ?, ?)
        ON CONFLICT (task_id, step_name) DO UPDATE SET
            last_finished = excluded.last_finished, open_calls = excluded.open_calls, hung = excluded.hung,
            may_hide_undo = excluded.may_hide_undo
        """,
        (task_id, owed.after, json.dumps(owed.open), int(owed.hung), int(owed.may_hide)),
    )


def owed(connection: Connection, task_id: str) -> Owed | None:
    """Return where a task's function was when a run last ended, or None if that is unknown or damaged."""
    row = connection.execute(
        "SELECT last_finished, open_calls, hung, may_hide_undo FROM dura_calls WHERE task_id = ? AND step_name = ''",
        (task_id,),
    ).fetchone()
    return None if row is None else Owed.of(*row)


_IS_OPEN: Final = f"""
    NOT EXISTS (SELECT 1 FROM checkpoints c WHERE c.task_id = :task AND (
        c.checkpoint_name = a.step_name OR c.was = a.step_name
        OR (c.updated_at > {{at}} AND COALESCE(c.kind, '') != '{OutcomeKind.WRITE}')))
"""  # noqa: S608 - a constant
"""SQL for whether the step in the row `a` has no outcome, and no other call has stored one after `at`."""

_TRIED: Final = f"""
    SELECT 0, a.step_name, {_IS_OPEN.format(at="COALESCE(a.begun_at, a.due_at, a.abandoned_at)")}
    FROM dura_calls a WHERE a.task_id = :task AND a.step_name != '' AND a.tried = 1
    UNION ALL
    SELECT a.position, a.step_name, {_IS_OPEN.format(at="a.ended_at")}
    FROM dura_failed_calls a WHERE a.task_id = :task AND a.rewound IS NULL
"""  # noqa: S608 - constants

_LAST_FINISHED: Final = with_fragments(f"""
    SELECT checkpoint_name, updated_at FROM checkpoints WHERE task_id = :task AND rowid = (
        SELECT max(@sorted_rowid) FROM checkpoints WHERE task_id = :task AND NOT {has_kind(NOT_STEPS)})
""")  # noqa: S608 - constants


def tried_steps(connection: Connection, task_id: str) -> dict[str, bool]:
    """Map the first names of the steps that were tried, also before a requeue, to whether they are still open.

    A step is not open if it has an outcome, or if the task has moved past it. A past that a requeue from an earlier
    step has discarded does not count.
    """
    found: dict[str, bool] = {}
    for _, step, is_open in sorted(connection.execute(_TRIED, {"task": task_id}).fetchall()):
        found[step] = found.get(step) or bool(is_open)
    return found


def last_finished(connection: Connection, task_id: str) -> tuple[str | None, str]:
    """Return the last call that a task has finished, and when its outcome was stored."""
    step, stored_at = connection.execute(_LAST_FINISHED, {"task": task_id}).fetchone() or (None, "")
    return step, stored_at


def slow_steps(connection: Connection, run_id: str) -> list[SlowStep]:
    """Return the slow steps that a worker of this run was last executing. They outlast a crash."""
    sql = "SELECT activity, claim_token FROM runs WHERE run_id = ?"
    return slow_steps_in(*connection.execute(sql, (run_id,)).fetchone())


def slow_steps_in(activity: str | None, token: int) -> list[SlowStep]:
    """Parse `runs.activity` of a run whose latest claim is `token`. Return no steps if it is damaged."""
    try:
        stored = decode(activity)
        # An entry without `first_name` is not known to be a step, like that for the code between steps.
        return [
            SlowStep(str(each.get("name")), str(each["first_name"]), stored.get("claim") == token)
            for each in stored["steps"]
            if "first_name" in each
        ]
    except raised_by_dura(*UNREADABLE):
        return []
