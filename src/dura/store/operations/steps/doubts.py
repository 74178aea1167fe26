"""Steps that run at most once: the record that a call has begun, and the question about a call that has left no outcome.

`step_attempts.begun_at` is committed before the call. While it is set and the step has no outcome, the step is *in doubt*, and nothing calls
it. It is cleared when the call is known to be over: with its result, its `GiveUp` or its `RetryAfter`, or by the answer that permits another.

A task that replaces an undone one gets the steps which that one has finished, in `tasks.earlier_calls`, if only steps of `on_exit` ran. Such a
step is in doubt as soon as the code calls it with `once`.

A renamed step has several names, its first name in front. The rows of all of them count, so that no version of the code misses the call.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.transitions import require_held
from dura.store.operations.steps import checkpoints
from dura.store.operations.steps.asked import doubted_call
from dura.store.operations.steps.checkpoints import Holder
from dura.stored_json.codec import decode


class Asked(NamedTuple):
    """The question about a call."""

    step: str
    event: str
    question: str
    answer: dict[str, Any] | None
    """The payload of its event."""


class Doubt(NamedTuple):
    """A call that may have had its effect."""

    begun_at: str
    error: str | None
    """In one line; None if the call was interrupted."""
    was_abandoned: bool
    asked: Asked | None


def begin(tx: Transaction, holder: Holder, step: str, names: Sequence[str], result_form: str | None) -> bool:
    """Record that a step's function is called now. Returns False if it must not be, since the step has an outcome or is in doubt."""
    task_id = require_held(tx, holder.run_id, holder.token).task_id
    if checkpoints.look(tx.connection, task_id, step, holder) is not None:
        return False
    if _begun(tx.connection, task_id, names) is not None or _doubt_failed_call(tx, task_id, names[0]):
        return False
    if _doubt_earlier_call(tx, task_id, names, result_form):
        return False
    for name in names:
        tx.execute(
            """
            INSERT INTO step_attempts (task_id, step_name, begun_at, result_form) VALUES (?, ?, ?, ?)
            ON CONFLICT (task_id, step_name) DO UPDATE SET
                begun_at = excluded.begun_at, result_form = excluded.result_form, reason = NULL, due_at = NULL,
                abandoned_at = CASE WHEN step_attempts.abandoned > 0 THEN step_attempts.abandoned_at END
            """,
            (task_id, name, tx.now, result_form),
        )
    return True


def find(connection: Connection, task_id: str, names: Sequence[str]) -> Doubt | None:
    """The doubt about a step without an outcome. An answer about an earlier call does not count."""
    if (row := _begun(connection, task_id, names)) is None:
        return None
    begun_at, error, abandoned_at = row
    asked = None
    for name in names:
        wait = wait_of(connection, task_id, name)
        if wait is not None and doubted_call(wait[1]) == begun_at:
            asked = Asked(name, wait[0], wait[1], decode(wait[2]))
    return Doubt(begun_at, error, abandoned_at is not None, asked)


def wait_of(connection: Connection, task_id: str, step: str) -> Any:
    """Return the event, the question and the answer of a step's wait as they are stored, or None."""
    return connection.execute(
        "SELECT w.event_name, w.question, (SELECT e.payload FROM events e WHERE e.event_name = w.event_name) "
        "FROM waits w WHERE w.task_id = ? AND w.step_name = ?",
        (task_id, step),
    ).fetchone()


def is_answered(tx: Transaction, event: str) -> bool:
    """Whether the question with this event has its answer."""
    return tx.execute("SELECT 1 FROM events WHERE event_name = ?", (event,)).fetchone() is not None


def rename_question(tx: Transaction, task_id: str, former: str, step: str) -> None:
    """Let a question and its answer follow a step that was renamed."""
    withdraw_question(tx, task_id, step)
    tx.execute(
        "UPDATE waits SET step_name = ?, unreached = NULL WHERE task_id = ? AND step_name = ?",
        (step, task_id, former),
    )


def withdraw_question(tx: Transaction, task_id: str, step: str) -> None:
    """Remove a step's question, so that its answer counts no more."""
    tx.execute("DELETE FROM waits WHERE task_id = ? AND step_name = ?", (task_id, step))


def clear(tx: Transaction, task_id: str, names: Sequence[str]) -> None:
    """Record that a step's last call is no reason to ask."""
    for name in names:
        tx.execute(
            "UPDATE step_attempts SET begun_at = NULL, reason = NULL WHERE task_id = ? AND step_name = ?",
            (task_id, name),
        )


def note_giver(tx: Transaction, task_id: str, step: str, by: str) -> None:
    """Record who has answered with a step's result."""
    tx.execute(
        "UPDATE checkpoints SET given_by = ? WHERE task_id = ? AND checkpoint_name = ?", (by, task_id, step)
    )


def hand_over(tx: Transaction, task_id: str, successor: str) -> None:
    """Pass the doubts of a task that was undone to the one that takes its place. Nothing has undone those calls."""
    tx.execute(
        """
        INSERT INTO step_attempts (task_id, step_name, begun_at, reason, abandoned_at, result_form)
        SELECT ?, step_name, begun_at, reason, abandoned_at, result_form FROM step_attempts WHERE task_id = ? AND begun_at IS NOT NULL
        """,
        (successor, task_id),
    )


def hand_over_earlier_calls(tx: Transaction, task_id: str, successor: str, *, with_finished: bool) -> None:
    """Pass on the earlier calls that a replaced task has not come to, and `with_finished` the steps that it has finished itself."""
    calls = _earlier_calls(tx.connection, task_id)
    if with_finished:
        finished = tx.execute(
            "SELECT checkpoint_name, updated_at FROM checkpoints WHERE task_id = ? AND kind IS NULL",
            (task_id,),
        )
        calls |= {step: [task_id, at] for step, at in finished.fetchall()}
    _store_earlier_calls(tx, successor, calls)


def forget_earlier_calls(tx: Transaction, task_id: str) -> None:
    """Let a task call the steps that its predecessors have finished without asking."""
    _store_earlier_calls(tx, task_id, {})


def _earlier_calls(connection: Connection, task_id: str) -> dict[str, list[str]]:
    """By step: the task that has finished it, and when."""
    (calls,) = connection.execute("SELECT earlier_calls FROM tasks WHERE task_id = ?", (task_id,)).fetchone()
    return decode(calls) or {}


def _store_earlier_calls(tx: Transaction, task_id: str, calls: dict[str, list[str]]) -> None:
    tx.execute(
        "UPDATE tasks SET earlier_calls = ? WHERE task_id = ?",
        (json.dumps(calls) if calls else None, task_id),
    )


def _doubt_earlier_call(tx: Transaction, task_id: str, names: Sequence[str], result_form: str | None) -> bool:
    """Put a step in doubt that a predecessor of the task has finished."""
    calls = _earlier_calls(tx.connection, task_id)
    if not (found := [calls.pop(name) for name in names if name in calls]):
        return False
    predecessor, at = found[0]
    reason = f"it has finished in task {predecessor}, which this task replaces, and nothing has undone it"
    for name in names:
        tx.execute(
            """
            INSERT INTO step_attempts (task_id, step_name, begun_at, reason, result_form) VALUES (?, ?, ?, ?, ?)
            ON CONFLICT (task_id, step_name) DO UPDATE SET
                begun_at = excluded.begun_at, reason = excluded.reason, result_form = excluded.result_form
            """,
            (task_id, name, at, reason, result_form),
        )
    _store_earlier_calls(tx, task_id, calls)
    return True


def _begun(connection: Connection, task_id: str, names: Sequence[str]) -> Any:
    for name in names:
        row = connection.execute(
            "SELECT begun_at, reason, abandoned_at FROM step_attempts WHERE task_id = ? AND step_name = ? AND begun_at IS NOT NULL",
            (task_id, name),
        ).fetchone()
        if row is not None:
            return row
    return None


def _doubt_failed_call(tx: Transaction, task_id: str, step: str) -> bool:
    """Put a step in doubt whose call has failed before a deploy added `once`. Only code without it stores `allowed`."""
    return bool(
        tx.changes(
            """
            UPDATE step_attempts SET allowed = NULL, begun_at = COALESCE(
                (SELECT max(began_at) FROM dura_failed_calls WHERE task_id = ? AND step_name = ?), ?)
            WHERE task_id = ? AND step_name = ? AND failures > 0 AND allowed IS NOT NULL
            """,
            (task_id, step, tx.now, task_id, step),
        )
    )
