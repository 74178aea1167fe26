"""What the requeue of a task means for the tasks that it has spawned.

A requeued task reads again how its children have ended, unless it has handled that and gone on. So it only gets further if those children
are requeued first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from dura.errors import ActionRefused, DeadlineExceeded, TaskFailed
from dura.records.outcomes import Stored, group_in, of_spawn
from dura.records.steps import DROPPED_BY_REQUEUE, NEUTRAL
from dura.states import TERMINAL, OutcomeKind, State
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.failure_reasons import sql_step
from dura.store.lifecycle.lookup import group_members, replacement, task_info
from dura.store.lifecycle.outcomes import has_kind

_SPAWNS: Final = (OutcomeKind.SPAWN, OutcomeKind.GROUP)
_ENDS: Final = (
    OutcomeKind.RESULT,
    OutcomeKind.FAILED_RESULT,
    OutcomeKind.GROUP_RESULT,
    OutcomeKind.FAILED_GROUP,
)

_CAUSED_BY_CHILDREN: Final = (TaskFailed.__name__, DeadlineExceeded.__name__)


class Member(NamedTuple):
    """A task of a family, as it was read."""

    task_id: str
    run_id: str
    state: str
    undoes: int
    ending: str | None
    undone: bool | None


def last_failures(*, undoes: bool) -> str:
    """A query for the rowids of the stored failures that ended the run `:run` of the task `:task`. A requeue deletes them.

    They are failures of steps and of other tasks, timeouts, and the calls that were cancelled for them; without a context, only failures of
    other tasks. A failure that was followed by a success is not among them, because the function has handled it, for example by cancelling
    a flight when there was no hotel. The result of another task is no such success: `gather` stores results in the order in which the tasks end.
    """
    failed = has_kind(DROPPED_BY_REQUEUE if undoes else (OutcomeKind.FAILED_RESULT,))
    return f"""
        WITH ends AS (
            SELECT rowid, checkpoint_name AS step, {has_kind(NEUTRAL)} AS neutral, {failed} AS failed
            FROM checkpoints WHERE task_id = :task
        )
        SELECT rowid FROM ends WHERE failed AND (
            rowid > COALESCE((SELECT max(rowid) FROM ends WHERE NOT failed AND NOT neutral), 0)
            OR step = (SELECT {sql_step("failure_reason")} FROM runs WHERE run_id = :run))
    """  # noqa: S608 - constants


def failed_descendants(
    read: Callable[[Callable[[Connection], Any]], Any],
    task_id: str,
    seen_run_id: str | None,
    from_step: str | None,
    *,
    any_error: bool,
) -> list[Member]:
    """The tasks to requeue before this one, each after its own children. There are none if its own requeue would be refused.

    Each call of `read` is about one task, so that no transaction is long.

    Raises:
        ActionRefused: One of them has steps left to undo, so it would not run again.
    """
    found: list[Member] = []
    root = read(lambda connection: _member(connection, task_id))
    if (
        root is None
        or root.state not in (State.FAILED, State.CANCELLED)
        or seen_run_id not in (None, root.run_id)
    ):
        return found
    known = {task_id}

    def children(parent: Member, step: str | None = None) -> Iterator[str]:
        return iter(
            read(lambda connection: _unfinished_children(connection, parent, step, any_error=any_error))
        )

    def latest(child_id: str) -> Member | None:
        return read(lambda connection: _latest(connection, child_id))  # type: ignore[no-any-return]

    path = [(root, children(root, from_step))]
    while path:
        if (child_id := next(path[-1][1], None)) is None:
            found.append(path.pop()[0])
        elif (child := latest(child_id)) is not None and child.task_id not in known:
            known.add(child.task_id)
            if child.ending is not None and not child.undone:
                first = "Requeue that one first, and wait" if child.state in TERMINAL else "Wait"
                raise ActionRefused(
                    f"cannot requeue task {task_id}: it needs task {child.task_id}, which has steps left to undo. "
                    f"{first} until it has ended."
                )
            if child.state in (State.FAILED, State.CANCELLED):
                path.append((child, children(child)))
    return found[:-1]


def follow_replacements(tx: Transaction, task_id: str) -> None:
    """Let the spawns of a requeued task name the tasks that have replaced its undone children. Groups find them by themselves."""
    for step, child_id in _unread_spawns(_outcomes(tx.connection, task_id), OutcomeKind.SPAWN):
        if (child := _latest(tx.connection, child_id)) is not None and child.task_id != child_id:
            tx.execute(
                "UPDATE checkpoints SET state = ?, child_id = ? WHERE task_id = ? AND checkpoint_name = ?",
                (of_spawn(child.task_id, in_step=False).value, child.task_id, task_id, step),
            )


def _member(connection: Connection, task_id: str) -> Member | None:
    row = connection.execute(
        """
        SELECT task_id, last_attempt_run, state, undoes, ending,
               CASE WHEN json_valid(ending) THEN json_extract(ending, '$.undone') IS NOT NULL END
        FROM tasks WHERE task_id = ?
        """,
        (task_id,),
    ).fetchone()
    return None if row is None else Member(*row)


def _latest(connection: Connection, task_id: str) -> Member | None:
    """The task, or the one that has taken its place."""
    found, passed = _member(connection, task_id), {task_id}
    while found is not None and (successor := replacement(found.ending)) and successor not in passed:
        passed.add(successor)
        found = _member(connection, successor)
    return found


def _unfinished_children(
    connection: Connection, parent: Member, from_step: str | None, *, any_error: bool
) -> list[str]:
    """The children whose ends the parent would read after a requeue. Some may have completed."""
    # A task that has begun to undo its steps never goes on: it is replaced, and the new task spawns its own children.
    outcomes = [] if parent.ending is not None else _outcomes(connection, parent.task_id)
    if not outcomes or not (any_error or _needs_children(connection, parent)):
        return []
    if from_step is None:
        ids = {"task": parent.task_id, "run": parent.run_id}
        dropped = {
            row for (row,) in connection.execute(last_failures(undoes=bool(parent.undoes)), ids).fetchall()
        }
        kept = [each for each in outcomes if each.row not in dropped]
    else:
        first = connection.execute(
            "SELECT rowid FROM checkpoints WHERE task_id = ? AND checkpoint_name = ?",
            (parent.task_id, from_step),
        ).fetchone()
        kept = [each for each in outcomes if first is not None and each.row < first[0]]
    found = [child_id for _, child_id in _unread_spawns(kept, OutcomeKind.SPAWN)]
    for step, value in _unread_spawns(kept, OutcomeKind.GROUP):
        members = group_members(
            connection, parent.task_id, group_in(step, Stored(value, kind=OutcomeKind.GROUP))[0]
        )
        found += [task_id for task_id, state in members.items() if state != State.COMPLETED]
    return found


def _needs_children(connection: Connection, parent: Member) -> bool:
    """Whether it was stopped from outside or by a child. After an error of its own, it may have handled its children's failures."""
    reason = task_info(connection, parent.task_id).failure_reason
    return parent.state == State.CANCELLED or (
        isinstance(reason, dict) and reason.get("type") in _CAUSED_BY_CHILDREN
    )


class _Outcome(NamedTuple):
    row: int
    step: str
    kind: str
    spawned: str
    """The id of a child, or the JSON of a group."""


def _outcomes(connection: Connection, task_id: str) -> list[_Outcome]:
    """The stored spawns of a task, and the ends of other tasks that it has read."""
    rows = connection.execute(
        f"""
        SELECT rowid, checkpoint_name, kind, CASE WHEN kind = '{OutcomeKind.GROUP}' THEN state ELSE child_id END
        FROM checkpoints WHERE task_id = ? AND {has_kind((*_SPAWNS, *_ENDS))}
        """,  # noqa: S608 - constants
        (task_id,),
    )
    return [_Outcome(*row) for row in sorted(rows.fetchall())]


def _unread_spawns(outcomes: list[_Outcome], kind: OutcomeKind) -> list[tuple[str, str]]:
    """The steps of this kind whose tasks' ends are not stored, and what they have spawned."""
    # Only its name says which spawn a wait belongs to. After each timeout, the next wait has one more ` again`.
    read = {each.step.replace(" again", "") for each in outcomes if each.kind in _ENDS}
    return [
        (each.step, each.spawned)
        for each in outcomes
        if each.kind == kind and f"result of {each.step}".replace(" again", "") not in read
    ]
