"""Prepares the dry run of a failed task that waits for an operator to choose between resuming and undoing.

Such a task (see `ask_before_undo`) is judged by what would happen after the answer `again`, which resumes it.
A dry run cannot write that answer. So it changes its own snapshot of the task, as `requeue.resume_waiting` would
change the store.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields

from dura.base.reserved import UNDO_QUESTION
from dura.base.states import OutcomeKind
from dura.db.connection import Connection
from dura.store import undo_question
from dura.store.failure_reasons import handled_in
from dura.store.positions import Position, read_position
from dura.store.rewinding import Past, Rewind
from dura.store.tasks import read_tasks


@dataclass(frozen=True, kw_only=True, slots=True)
class Resumed(Position):
    """The snapshot of a task that awaits an undo decision, as it would be after the answer `again`."""

    failed_steps: Sequence[str]
    """Names of the failed steps that would be called again, because the answer `again` deletes their failures."""
    handlers: Sequence[str]
    """Names of the calls that the function made while it handled the failures of `failed_steps`.

    Resuming the task deletes those failures, so the replay need not reach these calls.
    """


def position_to_judge(connection: Connection, task_id: str) -> Position | None:
    """Return the snapshot of a task for a dry run, or None if the task does not exist.

    If the task is asking an operator whether to run its undo steps, that question is left out, and the
    snapshot is normally a `Resumed`. The task is read in the caller's read transaction.
    """
    position = read_position(connection, task_id)
    if position is None or UNDO_QUESTION not in position.history.waits:
        return position
    history = position.history
    del history.waits[UNDO_QUESTION]
    # After a cancellation, the task runs its undo steps whatever the answer is.
    if position.ending or (asking := undo_question.find(connection, task_id)) is None:
        return position
    [task] = read_tasks(connection, [task_id])
    past = Past.read(connection, task, asking.failed_run)
    dropped = past.dropped(Rewind())
    for each in dropped:
        history.outcomes.pop(each.step, None)
        history.waits[each.step] = False  # For `ctx.patched`, the task has already made this call.
    history.attempts = {step: each._replace(failures=0, pauses=0) for step, each in history.attempts.items()}
    failed = [each.step for each in dropped if each.kind == OutcomeKind.FAILURE]
    handlers = [call for call, failure in handled_in(past.reason).items() if failure not in history.outcomes]
    known = {each.name: getattr(position, each.name) for each in fields(position)}
    return Resumed(
        **known | {"retrying": [*position.retrying, *failed]}, failed_steps=failed, handlers=handlers
    )
