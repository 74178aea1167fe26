"""Asks an operator whether to resume or undo a task with `on_failure` steps that failed unexpectedly.

The failed run is followed by another attempt, which sleeps on an ordinary question. So the task has not
ended: it keeps its key, its lock (a limit of 1) and its deadline, its parent waits, and no cleanup removes it.
It gives up the slot of a larger limit, and its schedule does not wait for it.
`store/undo/undo_answer.py` carries out the answer.

If the task were marked as failed instead, its parent's cancellation would skip it, and its undo steps would
never run.

Even with `ask_before_undo=False`, a task asks if the outcome of an irreversible step is unknown. The task then loses
its deadline, and the answer `fail` means that the step did not happen.

A task also asks if its replay does not reach an undo step. It then keeps its `ending`, so no answer resumes it.
"""

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from dura.base.clock import FOREVER
from dura.base.ids import new_id
from dura.base.reserved_names import ANSWER, UNDO_QUESTION
from dura.base.states import SleepCause
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.store.scheduling.concurrency_limits import free_shared_slot
from dura.store.steps.failure_reasons import handled_in, step_in
from dura.store.waits.wake_runs import LIMITED, Run
from dura.values.stored_json import decode, encode
lazy from dura.store.spawning.spawn_notifications import report_failure, report_question
lazy from dura.store.steps.irreversible_steps import (
    Begun,
    Effect,
    begun_or_unknown,
    names_of,
    record_question,
    with_effect,
)

AGAIN: Final = "again"
FAIL: Final = "fail"
"""The answers to dura's own two questions, which are about undoing a task and about a step in doubt."""

_FAILED_RUN: Final = "failed_run"
_UNDOING: Final = "undoing"
_DOUBTS: Final = "doubts"

_WARNING: Final = re.compile(r"""^the (irreversible )?step ['"].*?['"] may have had its effect; """)
"""Matches what `_record_doubts` puts in front of an error's message."""

_MAX_MESSAGE_CHARS: Final = 500
_MAX_NAMED_STEPS: Final = 5


class Asking(NamedTuple):
    """A failed task's question whether to resume or to run its undo steps."""

    event: str
    failed_run: str
    is_undoing: bool
    """Whether the task has been told to undo its steps, and asks because its replay does not reach one of them."""
    doubts: Sequence[tuple[str, str]]
    """The steps with an unknown outcome that the question is about, each as its task's id and its name."""


def ask(tx: Transaction, failed: Run, run_id: str, reason: str, *, is_undoing: bool) -> None:
    """Store the question, and let the new run `run_id` wait for the answer.

    `failed` is the previous run, and `reason` (JSON) is why that run has failed. See `Asking` for `is_undoing`.
    """
    event, why = f"{ANSWER}{new_id()}", decode(reason)
    why["message"] = _WARNING.sub("", why["message"])  # An earlier question's doubt may be settled.
    tx.execute(
        "UPDATE runs SET sleep_cause = ?, wake_event = ? WHERE run_id = ? AND sleep_cause IS NOT NULL",
        (SleepCause.EVENT, event, run_id),
    )
    where = "" if (step := step_in(why)) is None else f" in step {step!r}"
    # Name the calls made in `except` blocks, since they may already have compensated, for example by a
    # refund.
    handlers = ", ".join(map(repr, handled_in(why)))[:_MAX_MESSAGE_CHARS]
    so_far = (
        f"No undo step has run, but the task has called {handlers} after a failure"
        if handlers
        else "Nothing was undone"
    )
    error = f"{where}: {why['type']}: {why['message'][:_MAX_MESSAGE_CHARS]}"
    steps = begun_or_unknown(tx.connection, failed.task_id)
    doubts = [] if is_undoing else with_effect(steps, Effect.IN_DOUBT)
    if is_undoing:
        first = f"runs the new step {why['needs']!r} and " if "needs" in why else ""
        text = (
            f"Try again to undo? The task has stopped{error}\n"
            f'Correct the function first. Then "{AGAIN}" {first}replays it to run all undo steps. "{FAIL}" '
            "runs only the undo steps that the function reaches, and you do the others manually."
        )
    elif doubts:
        _record_doubts(tx, failed, run_id, why, doubts)
        record_question(tx, doubts)
        what = "It is irreversible, and its" if any(each.is_irreversible for each in doubts) else "Its"
        again = (
            "may repeat the step with the same idempotency key"
            if all(each.is_irreversible for each in doubts)
            else "the task then asks for the step's result"
        )
        text = (
            f"Has {_listed(doubts, failed.task_id, 'or')} happened? {what} outcome is unknown.\n"
            f'If it has not happened, "{FAIL}" runs the undo steps. If it has, record its result with `dura '
            f'set-result`. "{AGAIN}" resumes the task, even if it was cancelled, and {again}.\n'
            f"{_may_still_happen(tx, failed.task_id, doubts)}"
            f"{so_far}. The task has stopped{error}."
        )
    else:
        text = (
            f"Resume or undo? The task has failed{error}\n"
            f'{so_far}. "{AGAIN}" resumes it with its finished steps, and "{FAIL}" runs its undo steps and '
            "lets it fail."
        )
    if finished := with_effect(steps, Effect.FINISHED):
        text += (
            f" The undo steps before the irreversible {_listed(finished, failed.task_id, 'and')} never run."
        )
    named = names_of(steps, Effect.IN_DOUBT, Effect.FINISHED)[:_MAX_NAMED_STEPS]
    details = {"irreversible": list(named)} if named else None
    asked = {"question": text, "details": details, "form": {"enum": [AGAIN, FAIL]}, "to": None}
    about = {
        _FAILED_RUN: failed.run_id,
        _UNDOING: is_undoing,
        _DOUBTS: [[each.task_id, each.step] for each in doubts],
    }
    question = encode(asked | about, "the question")
    withdraw(tx, failed.task_id)
    tx.execute(
        "INSERT INTO waits (run_id, step_name, task_id, event_name, kind, question, asked_at) "
        "VALUES (?, ?, ?, ?, 'answer', ?, ?)",
        (run_id, UNDO_QUESTION, failed.task_id, event, question, tx.now),
    )
    if failed.linked == LIMITED:
        free_shared_slot(tx, failed.task_id)
    if not report_question(tx, failed.task_id, failed.name, UNDO_QUESTION, question):
        report_failure(tx, failed.task_id, failed.name, reason)


def find(connection: Connection, task_id: str) -> Asking | None:
    """Return the task's question whether to undo its steps, or None if the task is not asking that."""
    sql = "SELECT event_name, question FROM waits WHERE task_id = ? AND step_name = ?"
    row = connection.execute(sql, (task_id, UNDO_QUESTION)).fetchone()
    asked = None if row is None else decode(row[1])
    if not isinstance(asked, dict) or not asked.get(_FAILED_RUN):
        return None
    return Asking(row[0], asked[_FAILED_RUN], bool(asked.get(_UNDOING)), _doubts_in(asked))


def owners_of(connection: Connection, task_id: str, step: str) -> list[str]:
    """Return the ids of the tasks whose step of this name the task's question is about."""
    asking = find(connection, task_id)
    return [owner for owner, name in (asking.doubts if asking else ()) if name == step]


def withdraw(tx: Transaction, task_id: str) -> None:
    """Delete the task's question."""
    tx.execute("DELETE FROM waits WHERE task_id = ? AND step_name = ?", (task_id, UNDO_QUESTION))


def doubted_steps_in(question: Any) -> tuple[str, ...]:
    """Return the distinct names of the steps with an unknown outcome that a decoded question is about."""
    return tuple(dict.fromkeys(step for _, step in _doubts_in(question)))


def _doubts_in(question: Any) -> list[tuple[str, str]]:
    try:
        return [(str(task_id), str(step)) for task_id, step in question[_DOUBTS]]
    except KeyError, TypeError, ValueError:  # It is another question, or damaged.
        return []


def _may_still_happen(tx: Transaction, task_id: str, doubts: Sequence[Begun]) -> str:
    """A line that warns of a descendant which can call its step after the answer; empty if none can."""
    is_live = "SELECT 1 FROM tasks WHERE task_id = ? AND terminal_at IS NULL"
    for other in sorted({each.task_id for each in doubts} - {task_id}):
        if tx.execute(is_live, (other,)).fetchone():
            return (
                f"Task {other} may still call the step. "
                f'Before "{FAIL}", cancel that task, or answer its own question.\n'
            )
    return ""


def _record_doubts(
    tx: Transaction, failed: Run, run_id: str, why: dict[str, Any], doubts: Sequence[Begun]
) -> None:
    """Warn of the steps with unknown outcomes in the failure reason, and remove the task's deadline.

    The deadline would otherwise end the task before the question is answered.
    """
    # Put the warning into the error message, because operators who answer many tasks at once do not see the
    # questions.
    kind = "irreversible step" if doubts[0].is_irreversible else "step"
    warning = f"the {kind} {doubts[0].step!r} may have had its effect; "
    message = warning + why["message"]
    reason = encode(why | {"message": message}, "the failure reason")
    tx.execute("UPDATE runs SET failure_reason = ? WHERE run_id = ?", (reason, failed.run_id))
    # A step that was asking on its own behalf asks again if the task resumes.
    tx.executemany(
        "DELETE FROM waits WHERE task_id = ? AND step_name = ? AND question IS NOT NULL",
        [(each.task_id, each.step) for each in doubts if each.task_id == failed.task_id],
    )
    tx.execute("UPDATE tasks SET deadline_at = NULL WHERE task_id = ?", (failed.task_id,))
    tx.execute(
        "UPDATE runs SET available_at = ? WHERE run_id = ? AND sleep_cause IS NOT NULL", (FOREVER, run_id)
    )


def _listed(steps: Sequence[Begun], task_id: str, conjunction: str) -> str:
    names = [
        (repr(each.step) if each.step else "work of the original")
        + (f" of task {each.task_id}" if each.task_id != task_id else "")
        for each in steps
    ]
    if len(names) > _MAX_NAMED_STEPS:
        names[_MAX_NAMED_STEPS:] = [f"{len(names) - _MAX_NAMED_STEPS} more"]
    return f" {conjunction} ".join(names)
