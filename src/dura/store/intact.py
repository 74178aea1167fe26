"""Tracks whether a task has called any of its undo steps. If it has not, it can still resume instead.

`Ending.is_intact` is true at first. The run that undoes the task's steps sets it to false, and commits that
before it calls the first undo step. So neither a crash nor a stop can hide a call.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from dura.base.states import State
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.records.open_calls import Source
from dura.records.outcomes import Ending
from dura.store import undo_question
from dura.store.checkpoints import Holder
from dura.store.failure_reasons import doubts_in
from dura.store.lookup import readable
from dura.store.open_calls import TRIES, read_open_calls
from dura.store.rewinding import Past, Rewind
from dura.store.transitions import change_ending, fail, require_held
from dura.store.undo_steps import registered

if TYPE_CHECKING:
    from dura.store.irreversible import Begun


def note_undo_begins(tx: Transaction, task_id: str, standing: Sequence[str] = ()) -> None:
    """Record that an undo step of a task may be called from now on. The caller holds the task's run."""
    change_ending(tx, task_id, is_intact=False, **({"irreversible": standing} if standing else {}))


def ask_about_doubts(
    tx: Transaction, holder: Holder, reason: str, seen: list[Begun], *, of_family: bool
) -> bool:
    """Make the task ask an operator about steps in doubt, instead of running its undo steps.

    Return False, and change nothing, if the state of those steps no longer matches `seen`.
    """
    from dura.store.irreversible import begun_or_unknown  # Imported late to keep spawning fast.

    run = require_held(tx, holder.run_id, holder.token)
    if begun_or_unknown(tx.connection, run.task_id, of_family=of_family) != seen:
        return False
    tx.execute("UPDATE tasks SET ending = NULL, deadline_at = NULL WHERE task_id = ?", (run.task_id,))
    fail(tx, run, reason, retryable=False, asks=True)
    return True


def objection_to_waking(connection: Connection, task_id: str, rewind: Rewind) -> str | None:
    """Return why an operator cannot requeue or answer a task that has neither failed nor been cancelled, or None."""
    state, ending, unfit = connection.execute(
        "SELECT t.state, t.ending, r.unfit FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run "
        "WHERE t.task_id = ?",
        (task_id,),
    ).fetchone()
    asking = undo_question.find(connection, task_id)
    if state == State.COMPLETED or not (asking or unfit):
        return (
            f"it is {state}, and only tasks that have failed, were cancelled or wait for you can be requeued"
        )
    if ending is not None and not (asking and asking.is_undoing):
        return "it is about to run its undo steps"
    if ending is not None and not rewind.undoes:
        return objection_to_resuming(connection, task_id, goes_back=rewind.goes_back)
    if ending is not None and rewind.goes_back:
        return (
            "it has yet to run its undo steps. Requeue it without --from-step or --from-scratch to run them"
        )
    if state == State.RUNNING:
        return "a worker is looking at it. Try again in a moment"
    if asking is None:
        return (
            None
            if rewind.goes_back
            else (
                "it waits for corrected code. Deploy that, or repeat the call that no longer fits with --from-step"
            )
        )
    (reason,) = connection.execute(
        "SELECT failure_reason FROM runs WHERE run_id = ?", (asking.failed_run,)
    ).fetchone()
    if doubts_in(readable(reason)) and not rewind.is_answer:
        return (
            "it asks whether a step took effect. Use `dura answer` without an answer to read "
            "what each answer does"
        )
    return None


def objection_to_resuming(connection: Connection, task_id: str, *, goes_back: bool = False) -> str | None:
    """Return why a task cannot resume instead of running its undo steps, or None if nothing prevents that.

    Args:
        connection: A connection to the store.
        task_id: The task's id.
        goes_back: Whether the task is to restart from an earlier step or from scratch.
    """
    row = connection.execute(
        "SELECT ending, state, cancellation, last_attempt_run FROM tasks WHERE task_id = ?", (task_id,)
    ).fetchone()
    if row is None or row[0] is None:
        return None
    text, state, cancellation, run_id = row
    ending = Ending.if_readable(text) or Ending(is_cancelled=False, reason={})
    objection = objection_to_skipping_undo(
        ending,
        was_cancelled=state == State.CANCELLED or cancellation is not None,
        has_called=lambda: _has_called(connection, task_id, run_id, registered(connection, task_id)),
    )
    if objection is None and goes_back:
        return (
            "it would repeat steps that were not undone. With --no-undo, a task can only resume with all "
            "its finished steps kept"
        )
    return objection


def objection_to_skipping_undo(
    ending: Ending, *, was_cancelled: bool, has_called: Callable[[], bool]
) -> str | None:
    """Return why a task with this `ending` cannot resume instead of running its undo steps, or None if it can.

    `has_called` tells whether the task's history shows a call of an undo step. It is called last, since it
    may be slow.
    """
    instead = "A requeue without --no-undo runs its undo steps"
    if ending.is_undone:
        return "its undo steps have already run. A requeue without --no-undo starts it from scratch"
    # A task that is cancelled while it undoes its steps keeps the `ending` of its failure.
    if ending.is_cancelled or was_cancelled:
        return f"it was cancelled, so it cannot resume. {instead}"
    if not ending.is_intact or has_called():
        return f"one of its undo steps may have been called. {instead}"
    return None


def _has_called(connection: Connection, task_id: str, run_id: str, undo_steps: Sequence[str]) -> bool:
    """Whether the store shows a call of one of these undo steps.

    `Ending.is_intact` only knows of calls after the task's failure. The step of an `on_exit` block can have run
    before that failure, so this looks at the steps themselves.
    """
    outcomes = Past.read(connection, task_id, run_id, takes_context=True).by_step()
    # The remaining sources are left out, since they also list calls that were reached but never executed.
    sources = (*TRIES, Source.ACTIVITY)
    calls = read_open_calls(connection, task_id, run_id, outcomes, sources)
    return any(step in outcomes or calls.includes(step, *sources) for step in undo_steps)
