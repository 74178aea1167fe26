"""Decides which children are requeued together with their parent.

These are the children that were cancelled with the parent, and those whose failure would fail the parent
again. A requeued task reads its children's outcomes again, unless it had handled them and continued. A child
that was cancelled separately is requeued only if its cancellation made the parent fail.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple

from dura.base.reserved import ENDED, awaited_spawn
from dura.base.states import OutcomeKind, State
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.records.outcomes import Ending, Stored, group_in, of_spawn
from dura.store.failure_reasons import Origin, fatal_in
from dura.store.family import descendants
from dura.store.lookup import group_members
from dura.store.rewinding import CheckpointHead, Past

FAILED_ENDS: Final = (OutcomeKind.FAILED_RESULT, OutcomeKind.FAILED_GROUP)

_ENDS: Final = (OutcomeKind.RESULT, OutcomeKind.GROUP_RESULT, *FAILED_ENDS)

_CAUSED_BY_CHILDREN: Final = (Origin.OTHER_TASK, Origin.DEADLINE)

_SPAWNS: Final = (OutcomeKind.SPAWN, OutcomeKind.GROUP)

_MEMBERS: Final = """
    SELECT task_id, last_attempt_run, task_name, state, undoes, parent_step, cancellation,
        restarts, ending
    FROM tasks
"""


class Member(NamedTuple):
    """A snapshot of one task in a family, which is a task with all its descendants."""

    task_id: str
    run_id: str
    name: str
    state: str
    undoes: int
    parent_step: str | None
    cancellation: str | None
    restarts: int
    ending: Ending | None
    """The outcome that the task gets after its undo steps, or None if it has not begun to undo."""

    @classmethod
    def of(cls, row: Sequence[Any]) -> Member:
        """Build a `Member` from a row of `_MEMBERS`."""
        member = cls(*row)
        if member.ending is None:
            return member
        # A task whose `ending` is damaged counts as one that has steps left to undo.
        return member._replace(ending=Ending.if_readable(row[-1]) or Ending(is_cancelled=False, reason={}))

    @property
    def is_undone(self) -> bool:
        """Whether all of the task's undo steps have run."""
        return self.ending is not None and self.ending.is_undone

    @property
    def family_cancellation(self) -> str:
        """The `cancellation` of the descendants that were cancelled with this task, or before its undo steps."""
        return self.cancellation or self.task_id

    @property
    def successor(self) -> str | None:
        """The id of the task that a requeue has spawned to replace this one, or None."""
        return None if self.ending is None else self.ending.replaced_by

    @property
    def can_be_requeued(self) -> bool:
        """Whether the task has failed or was cancelled, and no other task has replaced it."""
        return self.state in (State.FAILED, State.CANCELLED) and not self.successor


def member(connection: Connection, task_id: str) -> Member | None:
    """Return the task with this id, or None if it does not exist."""
    row = connection.execute(f"{_MEMBERS} WHERE task_id = ?", (task_id,)).fetchone()
    return None if row is None else Member.of(row)


def children(connection: Connection, parent_id: str, condition: str) -> list[Member]:
    """The children of a task that meet a condition (SQL), the oldest first."""
    rows = connection.execute(
        f"{_MEMBERS} INDEXED BY tasks_children WHERE parent_id = ? AND ({condition})", (parent_id,)
    )
    return [Member.of(row) for row in sorted(rows.fetchall())]


def needed_children(
    connection: Connection, parent: Member, past: Past, dropped: Sequence[CheckpointHead], *, any_error: bool
) -> list[Member]:
    """Return the children whose outcomes the parent would read again after a requeue.

    Completed children are left out. So are children that were cancelled separately, unless that failed the
    parent.

    Args:
        connection: A connection to the store.
        parent: The task that is requeued.
        past: The parent's stored outcomes.
        dropped: The outcomes that the requeue deletes.
        any_error: Whether to return children even if the parent failed with an error of its own, in which
            case it may have handled their failures.
    """
    passed_on = fatal_in(past.reason).intersection(each.step for each in dropped if each.kind in FAILED_ENDS)
    if not (any_error or passed_on or past.origin in _CAUSED_BY_CHILDREN or parent.state == State.CANCELLED):
        return []
    gone, unhandled = set(dropped), past.unhandled() | passed_on
    has_failed = parent.state == State.FAILED
    fatal_ends = (each for each in dropped if any_error or (has_failed and each.step in unhandled))
    fatal = _awaited(fatal_ends, past.outcomes)
    found = []
    kept = [each for each in past.outcomes if each not in gone]
    for spawn in (*_unread_spawns(kept), *_fatal_effects(past, dropped)):
        for task_id in _spawned(connection, parent.task_id, spawn):
            child = _latest(connection, task_id)
            if child is not None and child.state != State.COMPLETED:
                was_dropped = child.cancellation not in (None, parent.family_cancellation)
                if not was_dropped or spawn.step in fatal or spawn.kind == OutcomeKind.STEP_SPAWN:
                    found.append(child)
    return found


def taken_children(
    connection: Connection,
    parent: Member,
    candidates: Iterable[Member],
    past: Past,
    dropped: Sequence[CheckpointHead],
) -> list[Member]:
    """Return the `candidates` that were cancelled together with `parent`, and that it still needs.

    A child is left out if this requeue or an earlier one has deleted the record of its spawn.
    """
    gone = set(dropped)
    # Children that a transaction or a group spawned are identified by their `parent_step`.
    steps = {_group(each) if each.kind == OutcomeKind.GROUP else each.step: each for each in past.outcomes}

    def is_wanted(child: Member) -> bool:
        if (spawn := steps.get(child.parent_step or "")) in gone:
            return False
        # A restart has deleted the spawns of earlier rounds, and the parent will not repeat them.
        if parent.restarts:
            return True
        if spawn is None or spawn.kind not in (OutcomeKind.SPAWN, OutcomeKind.STEP_SPAWN):
            return spawn is not None
        return spawn.spawned == child.task_id or _latest(connection, spawn.spawned or "") == child

    return [
        each for each in candidates if each.cancellation == parent.family_cancellation and is_wanted(each)
    ]


def taken_below_ended(connection: Connection, root: Member) -> list[Member]:
    """Return the descendants that `root` has cancelled before its undo steps, below parents that it has not."""
    sql = "SELECT 1 FROM tasks WHERE task_id = ? AND (terminal_at IS NULL OR ending IS NOT NULL)"
    if not connection.execute(sql, (root.task_id,)).fetchall():
        return []  # The task has ended without undo steps.
    cancelled = [
        each.task_id for each in descendants(connection, root.task_id) if each.state == State.CANCELLED
    ]
    rows = connection.execute(
        f"""{_MEMBERS} WHERE task_id IN (
            SELECT t.task_id FROM json_each(:tasks) pick CROSS JOIN tasks t ON t.task_id = pick.value
            CROSS JOIN tasks p ON p.task_id = t.parent_id
            WHERE t.cancellation = :id AND p.task_id != :root AND p.ending IS NULL
              AND COALESCE(p.cancellation, '') != :id)
        """,  # noqa: S608 - a constant
        {"tasks": json.dumps(cancelled), "id": root.family_cancellation, "root": root.task_id},
    )
    return [Member.of(row) for row in sorted(rows.fetchall())]


def follow_replacements(tx: Transaction, task_id: str, kept: Sequence[CheckpointHead]) -> None:
    """Update a requeued task's stored spawns to point to the tasks that replaced its undone children.

    Groups need no update, because they look up their members each time.
    """
    for spawn in _unread_spawns(kept):
        child = _latest(tx.connection, spawn.spawned or "") if spawn.kind == OutcomeKind.SPAWN else None
        if child is not None and child.task_id != spawn.spawned:
            tx.execute(
                "UPDATE checkpoints SET state = ?, child_id = ? WHERE task_id = ? AND checkpoint_name = ?",
                (of_spawn(child.task_id).value, child.task_id, task_id, spawn.step),
            )
            # Delete the wait for the old child, which still exists if the task paused to ask whether to undo.
            tx.execute(
                "DELETE FROM waits WHERE task_id = ? AND event_name = ?", (task_id, f"{ENDED}{spawn.spawned}")
            )


def keep_revived(tx: Transaction, past: Past, dropped: Sequence[CheckpointHead]) -> None:
    """Let a requeued task without a context get the child that has failed it, if that child was requeued too.

    Its next attempt would otherwise spawn a second child for the same work.
    """
    for spawn in _fatal_effects(past, dropped):
        child = _latest(tx.connection, spawn.spawned or "")
        if child is not None and child.state not in (State.FAILED, State.CANCELLED):
            tx.execute(
                "UPDATE checkpoints SET awaited = 1, state = ?, child_id = ? WHERE task_id = ? AND checkpoint_name = ?",
                (of_spawn(child.task_id).value, child.task_id, past.task_id, spawn.step),
            )


def _fatal_effects(past: Past, dropped: Sequence[CheckpointHead]) -> list[CheckpointHead]:
    """Return the spawn whose child's failure has ended a task without a context, if a new attempt would repeat it."""
    ends = [each for each in dropped if each.kind == OutcomeKind.FAILED_RESULT]
    if past.takes_context or past.origin is not Origin.OTHER_TASK or not ends:
        return []
    spawns = {each.step: each for each in past.outcomes if each.kind == OutcomeKind.STEP_SPAWN}
    step = awaited_spawn(ends[-1].step, spawns)
    return [] if step is None or spawns[step] in dropped else [spawns[step]]


def _latest(connection: Connection, task_id: str) -> Member | None:
    """Return the task with this id or, if requeues have replaced it, its latest replacement."""
    found, passed = member(connection, task_id), {task_id}
    while found is not None and (successor := found.successor) and successor not in passed:
        passed.add(successor)
        found = member(connection, successor)
    return found


def _spawned(connection: Connection, parent_id: str, spawn: CheckpointHead) -> Collection[str]:
    """Return the ids of the tasks that a stored spawn or group created, without a group's completed members."""
    if spawn.kind != OutcomeKind.GROUP:
        return [spawn.spawned or ""]
    members = group_members(connection, parent_id, _group(spawn))
    return [task_id for task_id, state in members.items() if state != State.COMPLETED]


def _group(outcome: CheckpointHead) -> str:
    """Return the `parent_step` value that the tasks of this stored group have."""
    return group_in(outcome.step, Stored(outcome.spawned, kind=OutcomeKind.GROUP))[0]


def _unread_spawns(outcomes: Sequence[CheckpointHead]) -> list[CheckpointHead]:
    """Return the spawns and groups in `outcomes` for which `outcomes` does not record how their tasks ended."""
    read = _awaited(outcomes, outcomes)
    return [each for each in outcomes if each.kind in _SPAWNS and each.step not in read]


def _awaited(ends: Iterable[CheckpointHead], outcomes: Iterable[CheckpointHead]) -> set[str | None]:
    """Return the spawn steps in `outcomes` for which `ends` records how the spawned tasks ended."""
    spawns = {each.step for each in outcomes if each.kind in _SPAWNS}
    return {awaited_spawn(each.step, spawns) for each in ends if each.kind in _ENDS}
