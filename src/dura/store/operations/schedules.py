"""Schedules: one row of the state for each, with the task to spawn and the next due time.

One transaction compares that time with the present, spawns the task, and stores the following time. So each due time gets one task,
however many processes try, and what becomes of a task has no effect on the schedule.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Final

from dura.clock import from_text, to_text
from dura.codec import decode, encode
from dura.errors import UNREADABLE, ActionRefused, InvalidValue, KeyConflict, raised_by_dura
from dura.ids import new_id, new_ids
from dura.records import TaskRef
from dura.reserved import StateNamespace, schedule_key
from dura.store.core import state
from dura.store.core.audit import Actor, record
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.spawn import NewTask, spawn
from dura.timing import Cron, Every, times_to_run

_RECENT: Final = 10
"""How many of its tasks a schedule remembers."""

_OF_ONE_TASK: Final = ("task_id", "last_attempt_run", "idempotency_key", "kept_for")

Definition = tuple[Cron | Every, NewTask]
"""When to spawn what."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Schedule:
    """A schedule as it is stored."""

    app: str
    """The name of the application that has registered it."""
    timing: Cron | Every
    task: NewTask
    """Each task is a copy of this one, with its own ids and key."""
    next_at: datetime
    paused: dict[str, str | None] | None = None
    """Since when (`at`), by whom (`by`) and why (`reason`)."""
    recent: list[dict[str, str]] = field(default_factory=list)
    """Its latest tasks (`task_id`) and when they were spawned (`at`), the latest first."""


def read(connection: Connection, name: str) -> Schedule | None:
    """A schedule; None if there is none, or its row is damaged."""
    text = state.get(connection, StateNamespace.SCHEDULES, name)
    try:
        return None if text is None else _decoded(text)
    except raised_by_dura(*UNREADABLE, KeyError, TypeError, AttributeError, InvalidValue):
        return None


def register(tx: Transaction, app: str, definitions: Mapping[str, Definition]) -> dict[str, Schedule]:
    """Make these the schedules of an application, and return them. Each keeps its pause, and its next due time if that still is one.

    Raises:
        InvalidValue: Another application has a schedule of the same name for another task.
    """
    state.lock_key(tx, StateNamespace.SCHEDULES)
    stored = {
        name: read(tx.connection, name) for name, _ in state.items(tx.connection, StateNamespace.SCHEDULES)
    }
    for name, old in stored.items():
        if old is not None and old.app == app and name not in definitions:
            state.delete(tx, StateNamespace.SCHEDULES, name)
    registered = {}
    for name, (timing, task) in definitions.items():
        new = Schedule(app=app, timing=timing, task=task, next_at=timing.after(from_text(tx.now)))
        if (old := stored.get(name)) is not None:
            # With the same task, it is the same application under a new name.
            if old.app != app and old.task.task_name != task.task_name:
                raise InvalidValue(
                    f"the schedule {name!r} belongs to the application {old.app!r}, not to {app!r}. Choose another name, "
                    "or delete it first: dura schedule PATH delete NAME"
                )
            new = replace(new, paused=old.paused, recent=old.recent)
            if timing.after(old.next_at - datetime.resolution) == old.next_at:
                new = replace(new, next_at=min(old.next_at, new.next_at))
        _write(tx, name, new)
        registered[name] = new
    return registered


def spawn_due(tx: Transaction, name: str) -> None:
    """If a schedule is due, spawn its tasks and store its next due time."""
    state.lock_key(tx, StateNamespace.SCHEDULES, name)
    schedule, now = read(tx.connection, name), from_text(tx.now)
    if schedule is None or schedule.paused or schedule.next_at > now:
        return
    times, next_at = times_to_run(schedule.timing, schedule.next_at, now)
    for due in times:
        # After the clock was set back, this time may have a task already, under the task's former name.
        with suppress(KeyConflict):
            schedule, _ = _spawn(tx, schedule, schedule_key(name, due.isoformat()), to_text(due))
    _write(tx, name, replace(schedule, next_at=next_at))


def due_time(connection: Connection, task_id: str) -> datetime | None:
    """The time for which a schedule has spawned a task; None for other tasks."""
    row = connection.execute("SELECT scheduled_for FROM tasks WHERE task_id = ?", (task_id,)).fetchone()
    return None if row is None or row[0] is None else from_text(row[0])


# --- actions of operators ---------------------------------------------------------------------------------------------


def pause(tx: Transaction, name: str, by: Actor) -> bool:
    """Pause a schedule. Returns whether it was not paused before."""
    schedule = _require(tx, name)
    if schedule.paused:
        return False
    _write(tx, name, replace(schedule, paused={"at": tx.now, "by": by.actor, "reason": by.reason}))
    record(tx, by, "pause-schedule", name, before="active", after="paused")
    return True


def resume(tx: Transaction, name: str, by: Actor) -> bool:
    """Resume a schedule, without the times that have passed. Returns whether it was paused."""
    schedule = _require(tx, name)
    if not schedule.paused:
        return False
    _write(tx, name, replace(schedule, paused=None, next_at=schedule.timing.after(from_text(tx.now))))
    record(tx, by, "resume-schedule", name, before="paused", after="active")
    return True


def run_now(tx: Transaction, name: str, by: Actor) -> TaskRef:
    """Spawn the task of a schedule once more."""
    schedule, ref = _spawn(tx, _require(tx, name), schedule_key(name, f"{new_id()}@{tx.now}"), tx.now)
    _write(tx, name, schedule)
    record(tx, by, "run-schedule", name, run_id=ref.run_id, after=f"spawned {ref.task_id}")
    return ref


def delete(tx: Transaction, name: str, by: Actor) -> None:
    """Delete a schedule, also a damaged one."""
    state.lock_key(tx, StateNamespace.SCHEDULES, name)
    if not state.delete(tx, StateNamespace.SCHEDULES, name):
        raise _missing(tx, name)
    record(tx, by, "delete-schedule", name, after="deleted")


def _require(tx: Transaction, name: str) -> Schedule:
    state.lock_key(tx, StateNamespace.SCHEDULES, name)
    schedule = read(tx.connection, name)
    if schedule is None:
        raise _missing(tx, name)
    return schedule


def _missing(tx: Transaction, name: str) -> ActionRefused:
    names = [key for key, _ in state.items(tx.connection, StateNamespace.SCHEDULES)]
    if name in names:
        return ActionRefused(
            f"the schedule {name!r} cannot be read. Restart a worker, which registers it again."
        )
    return ActionRefused(
        f"there is no schedule with the name {name!r}. Workers have registered: {', '.join(map(repr, names)) or 'none'}",
        present="deleted",
    )


# --- rows -------------------------------------------------------------------------------------------------------------


def _spawn(tx: Transaction, schedule: Schedule, key: str, due: str) -> tuple[Schedule, TaskRef]:
    task_id, run_id = new_ids(2)
    [[ref]] = spawn(
        tx, [[schedule.task._replace(task_id=task_id, last_attempt_run=run_id, idempotency_key=key)]]
    )
    if ref.created:
        tx.execute("UPDATE tasks SET scheduled_for = ? WHERE task_id = ?", (due, task_id))
        schedule = replace(schedule, recent=[{"task_id": task_id, "at": tx.now}, *schedule.recent][:_RECENT])
    return schedule, ref


def _write(tx: Transaction, name: str, schedule: Schedule) -> None:
    timing = schedule.timing
    task = {column: value for column, value in schedule.task._asdict().items() if column not in _OF_ONE_TASK}
    row = {
        "app": schedule.app,
        **(
            {"cron": timing.expression, "tz": timing.tz}
            if isinstance(timing, Cron)
            else {"every": timing.seconds}
        ),
        "missed": timing.missed,
        "next_at": to_text(schedule.next_at),
        "paused": schedule.paused,
        "recent": schedule.recent,
        # Not as text, so that the monitor finds secrets in the params by their names.
        "task": task | {"params": decode(schedule.task.params)},
    }
    state.put(tx, StateNamespace.SCHEDULES, [(name, json.dumps(row))])


def _decoded(text: str) -> Schedule:
    row = json.loads(text)
    missed = row["missed"]
    # Another version of dura may have written it, with other fields.
    task: dict[str, Any] = {
        column: value for column, value in row["task"].items() if column in NewTask._fields
    }
    task |= dict.fromkeys(_OF_ONE_TASK, "") | {"params": encode(task["params"], "the params")}
    # Earlier versions wrote "" and 0 for these.
    task |= {
        name: task.get(name) or None for name in ("parent_id", "parent_step", "limit_key", "limit_count")
    }
    return Schedule(
        app=row["app"],
        timing=Cron(row["cron"], tz=row["tz"], missed=missed)
        if "cron" in row
        else Every(row["every"], missed=missed),
        task=NewTask(**task),
        next_at=from_text(row["next_at"]).astimezone(UTC),
        paused=row["paused"],
        recent=list(row["recent"]),
    )
