"""The stored outcomes of steps: rows of `checkpoints`, written and read without any check of the caller.

An outcome's kind is a column. Only this module builds and reads the JSON that belongs to a kind.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from dura.errors import StepFailed, Unfit
from dura.reserved import FAILURE_KEY, GROUP_KEY
from dura.states import OutcomeKind, State
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction
from dura.stored_json.codec import decode, encode

SPAWNS: Final = (OutcomeKind.SPAWN, OutcomeKind.STEP_SPAWN)
FAILURES: Final = (OutcomeKind.FAILURE, OutcomeKind.UNDO_FAILURE)


class Stored(NamedTuple):
    """A step's stored result."""

    value: str | None
    """JSON; None for a wait that timed out."""
    renew_at: str = ""
    """When the lease of the caller's claim has to be renewed, if that is known."""
    kind: str | None = None
    """An `OutcomeKind`; None for a plain value."""


TIMED_OUT: Final = Stored(None, kind=OutcomeKind.TIMEOUT)
CANCELLED: Final = Stored("null", kind=OutcomeKind.CANCELLED)
FIRED: Final = Stored("null", kind=OutcomeKind.TIMER)
REMOVED: Final = Stored('{"state": "removed"}', kind=OutcomeKind.RESULT)


def has_kind(kinds: Sequence[OutcomeKind]) -> str:
    """Whether a row of `checkpoints` has one of these kinds, as SQL."""
    return f"(COALESCE(kind, '') IN ({', '.join(repr(kind.value) for kind in kinds)}))"


def peek(connection: Connection, task_id: str, step: str) -> Stored | None:
    """The step's result, if it has one."""
    row = connection.execute(
        "SELECT state, kind FROM checkpoints WHERE task_id = ? AND checkpoint_name = ?", (task_id, step)
    ).fetchone()
    return None if row is None else Stored(row[0], kind=row[1])


def write(
    tx: Transaction,
    task_id: str,
    step: str,
    outcome: Stored,
    run_id: str | None,
    was: str | None = None,
    microseconds: int | None = None,
) -> None:
    """Insert the checkpoint; one that exists stays as it is."""
    child_id = child_in(step, outcome) if outcome.kind in SPAWNS else None
    tx.execute(
        "INSERT INTO checkpoints (task_id, checkpoint_name, state, owner_run_id, updated_at, kind, was, child_id, microseconds) "
        "VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT (task_id, checkpoint_name) DO NOTHING",
        (task_id, step, outcome.value, run_id, tx.now, outcome.kind, was, child_id, microseconds),
    )


def forget(tx: Transaction, task_id: str, step: str) -> None:
    """Delete the checkpoint."""
    tx.execute("DELETE FROM checkpoints WHERE task_id = ? AND checkpoint_name = ?", (task_id, step))


# --- the JSON of each kind --------------------------------------------------------------------------------------------


def of_failure(error_type: str, message: str, attempts: int, *, undoes: bool) -> Stored:
    """The outcome of a step that has failed for good."""
    failure = {"type": error_type, "message": message, "attempts": attempts} | (
        {"undoes": True} if undoes else {}
    )
    kind = OutcomeKind.UNDO_FAILURE if undoes else OutcomeKind.FAILURE
    return Stored(encode({FAILURE_KEY: failure}, "a step's failure"), kind=kind)


def failure_in(step: str, outcome: Stored) -> StepFailed:
    """The error in an outcome whose kind is one of `FAILURES`."""
    failure = decode(outcome.value)[FAILURE_KEY]
    return StepFailed(step, failure["type"], failure["message"])


def of_spawn(task_id: str, *, in_step: bool) -> Stored:
    """The outcome of a spawn."""
    return Stored(json.dumps(task_id), kind=OutcomeKind.STEP_SPAWN if in_step else OutcomeKind.SPAWN)


def child_in(step: str, outcome: Stored) -> str:
    """The id of the task that a step has spawned.

    Raises:
        Unfit: The step has done something else.
    """
    if not isinstance(task_id := decode(outcome.value), str):
        raise Unfit(
            f"step {step!r} has an outcome that is not a spawned task. Spawn it with a key, or in a ctx.scope."
        )
    return task_id


def of_task(state: str, value: str) -> Stored:
    """The outcome of a wait for a task. `value` is its result, or the reason of its failure (JSON)."""
    kind = OutcomeKind.RESULT if state == State.COMPLETED else OutcomeKind.FAILED_RESULT
    return Stored(f'{{"state": "{state}", "value": {value}}}', kind=kind)


def task_in(outcome: Stored) -> tuple[str, Any]:
    """The state of a task that has ended, or `removed`; and its result or the reason of its failure."""
    end = decode(outcome.value)
    return end["state"], end.get("value")


def of_group(parent_step: str, size: int) -> Stored:
    """The outcome of a step that spawns a group."""
    return Stored(json.dumps({GROUP_KEY: {"step": parent_step, "size": size}}), kind=OutcomeKind.GROUP)


def group_in(step: str, outcome: Stored) -> tuple[str, int]:
    """The `parent_step` of a group's tasks, and their number.

    Raises:
        Unfit: The step has done something else.
    """
    if outcome.kind != OutcomeKind.GROUP:
        raise Unfit(
            f"step {step!r} has an outcome that is no group of tasks. Give the new step another name."
        )
    group = decode(outcome.value)[GROUP_KEY]
    return group["step"], group["size"]


def of_group_end(failed: Sequence[str]) -> Stored:
    """The outcome of a wait for a group. `failed`: the ids of the tasks that did not complete."""
    kind = OutcomeKind.FAILED_GROUP if failed else OutcomeKind.GROUP_RESULT
    return Stored(json.dumps({"failed": failed}), kind=kind)


def failed_in(outcome: Stored) -> list[str]:
    """The ids of the tasks of a group that did not complete."""
    return list(decode(outcome.value)["failed"])
