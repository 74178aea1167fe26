"""Spawning: tasks with their first runs, or the tasks that their idempotency keys already name."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from dura.clock import add_seconds
from dura.errors import KeyConflict
from dura.records import TaskRef
from dura.states import SleepCause, State
from dura.store.core.transaction import Insert, Transaction
from dura.store.lifecycle.limits import take_place

_PENDING: Final = State.PENDING.value, None
_DELAYED: Final = State.SLEEPING.value, SleepCause.DELAY.value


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

    # These belong to the run, or are counted from the time of the transaction.
    priority: int = 0
    delay_seconds: float = 0.0
    not_before: str = ""
    """When it may start, in place of a delay."""
    deadline_seconds: float | None = None
    kept_for: str = ""
    """The task whose later runs find this one by its key."""


_COLUMNS: Final = NewTask._fields[: NewTask._fields.index("priority")]

_TASKS: Final = Insert(
    f"INSERT INTO tasks ({', '.join(_COLUMNS)}, state, enqueue_at, deadline_at, attempts) VALUES %s",  # noqa: S608 - constants
    f"({'?, ' * len(_COLUMNS)}?, ?, ?, 1)",
)
_RUNS: Final = Insert(
    "INSERT INTO runs (run_id, task_id, attempt, state, available_at, priority, queue, sleep_cause) VALUES %s",
    "(?, ?, 1, ?, ?, ?, ?, ?)",
)


def spawn(tx: Transaction, calls: Sequence[Sequence[NewTask]]) -> list[list[TaskRef]]:
    """Insert each task with its first run, pending or sleeping until its delay has passed.

    Args:
        tx: The transaction.
        calls: The tasks of each caller, since `Database.write_together` serves many callers at once.

    Returns:
        The tasks of each caller, in order.

    Raises:
        KeyConflict: An idempotency key belongs to a task of another name.
    """
    made: dict[str, tuple[str, TaskRef]] = {}
    tasks: list[object] = []
    runs: list[object] = []
    limited: list[str] = []
    kept: list[tuple[str, str]] = []
    refs: list[list[TaskRef]] = []
    for call in calls:
        refs.append(spawned := [])
        for new in call:
            name, key = new.task_name, new.idempotency_key
            ref = None if key is None else _existing(tx, made, key, name)
            if ref is None:
                available_at = add_seconds(tx.now, new.delay_seconds) if new.delay_seconds else tx.now
                if new.not_before:
                    available_at = max(new.not_before, tx.now)
                deadline_at = None
                if new.deadline_seconds is not None:
                    deadline_at = add_seconds(tx.now, new.deadline_seconds)
                    available_at = min(available_at, deadline_at)
                state, cause = _PENDING if available_at <= tx.now else _DELAYED
                run_id = new.last_attempt_run
                tasks += (*new[: len(_COLUMNS)], state, tx.now, deadline_at)
                runs += (run_id, new.task_id, state, available_at, new.priority, new.queue, cause)
                tx.count_transition(new.queue, name, None, state)
                tx.workers_to_wake += 1
                if new.limit_key and not cause:
                    limited.append(new.task_id)
                if new.kept_for:
                    kept.append((new.kept_for, new.task_id))
                ref = TaskRef(task_id=new.task_id, run_id=run_id, attempt=1, created=True)
                if key is not None:
                    made[key] = name, replace(ref, created=False)
            spawned.append(ref)
    _TASKS.execute(tx, tasks)
    _RUNS.execute(tx, runs)
    if kept:
        tx.executemany("UPDATE tasks SET kept_for = ? WHERE task_id = ?", kept)
    for task_id in limited:
        take_place(tx, task_id)
    return refs


def _existing(tx: Transaction, made: dict[str, tuple[str, TaskRef]], key: str, name: str) -> TaskRef | None:
    """The task that has the key already, in the store or among those just made."""
    if key in made:
        existing_name, existing = made[key]
    else:
        row = tx.execute(
            "SELECT task_name, task_id, last_attempt_run, attempts FROM tasks WHERE idempotency_key = ?",
            (key,),
        ).fetchone()
        if row is None:
            return None
        existing_name, task_id, run_id, attempt = row
        existing = TaskRef(task_id=task_id, run_id=run_id, attempt=attempt, created=False)
    if existing_name != name:
        raise KeyConflict(
            f"the idempotency key {key!r} already belongs to task {existing.task_id}, which is named {existing_name!r}, "
            f"not {name!r}. Nothing was spawned; put the task's name into the key, for example {f'{name}:{key}'!r}."
        )
    return existing
