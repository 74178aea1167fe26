"""Erases selected tasks and their families, regardless of retention, along with copies of their values.

Here, a task's "family" is its children and the notices about it (tasks that report its failure or question),
recursively. A task is kept if it is unfinished, if a member of its family is kept, or if a kept task needs it
(see `retention`).

If cutoffs are given, nothing is removed that a cleanup by age would keep. A family member that is too recent
is kept, and its parent is removed without it.

If a cleanup is killed, repeating it with the same selection must find everything that remains. So the audit
is cleared first, and notices are removed before the tasks that they are about. Parents are removed before
their children, so that nobody can requeue a parent whose children are gone. A chore names a removed parent until
its children are gone too, and any later cleanup finishes that work.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from dura.base.reserved_names import ENDED
from dura.base.states import TERMINAL
from dura.base.text.display import plural
from dura.db.backend import Backend
from dura.db.damaged_values import fetch
from dura.db.statement import Statement
from dura.db.transaction import Transaction
from dura.store.maintenance import delete_in_batches
from dura.store.maintenance.delete_in_batches import BY_PARENT, HAS_ENDED, REMOVE_ANSWERS, ROWID_COLUMN
from dura.store.maintenance.retention import NEVER, Cutoffs, is_unfinished, with_judged
from dura.store.operators.audit_log import IS_INDEXED, Actor

_PAGE: Final = 500
"""Number of tasks or audit entries that one query reads."""

_WITH_VALUES: Final = ("answer", "set-result")
"""The actions whose audit entries quote values of their task."""

_AUDITED: Final = f"""
    WITH pick AS (SELECT value FROM json_each(?))
    SELECT entry_id FROM pick CROSS JOIN dura_audit a ON a.target = pick.value
    WHERE {IS_INDEXED} AND action IN {_WITH_VALUES}
    UNION SELECT entry_id FROM pick CROSS JOIN dura_audit_targets a ON a.target = pick.value
    WHERE {IS_INDEXED} AND (SELECT total FROM dura_audit WHERE entry_id = a.entry_id) IS NOT NULL
"""  # noqa: S608 - constants
"""Selects the audit entries that quote values of the given tasks, or a filter that has matched one of them."""

_COLUMNS: Final = (
    "t.task_id, t.task_name, t.state, t.last_attempt_run, t.terminal_at, t.parent_id, t.notice_of"
)
_BY_ID: Final = "json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value"
_BY_SUBJECT: Final = "json_each(?) pick CROSS JOIN tasks t ON t.notice_of = pick.value"

_MAY_NEED: Final = f"""
    {with_judged(_BY_ID)}, needed AS MATERIALIZED (SELECT task_id, parent_id, kept_for FROM judged
        WHERE is_kept)
    SELECT link.needed, link.holder FROM (
        SELECT task_id AS needed, parent_id AS holder FROM needed
        UNION SELECT task_id, kept_for FROM needed
        UNION SELECT needed.task_id, c.task_id FROM needed CROSS JOIN checkpoints c ON c.child_id = needed.task_id
        UNION SELECT needed.task_id, w.task_id
            FROM needed CROSS JOIN waits w ON w.event_name = '{ENDED}' || needed.task_id
    ) link WHERE {is_unfinished("link.holder")}
"""  # noqa: S608 - constants
"""Selects `(needed, holder)` pairs of task ids: the task `holder` has not completed, and may need `needed`."""

_FORGET_MESSAGES: Final = Statement(
    sqlite="SELECT 1",
    postgres="""
        UPDATE failure_count_shards SET message = NULL WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM failure_count_shards WHERE message IS NOT NULL AND (period, error, task_name) IN (
                SELECT period, error, task_name FROM failure_counts WHERE message IS NULL)
            FOR UPDATE SKIP LOCKED))
    """,
)
"""Clears the error messages of removed tasks from the failure counters.

On PostgreSQL, one shard of a counter may still hold such a message, although the combined counter shows none.
"""


class Member(NamedTuple):
    """A task that was selected for erasure, or that belongs to the family of a selected task."""

    task_id: str
    name: str
    state: str
    run_id: str
    ended_at: str | None
    parent_id: str | None
    notice_of: str | None


class Selection(NamedTuple):
    """The selected tasks and their families, divided into those to remove and those to keep."""

    removable: list[Member]
    """The tasks to remove, in the order of removal."""
    kept: list[tuple[Member, str]]
    """The tasks that must be kept, each with the reason. Unfinished tasks come first."""
    spared: list[tuple[Member, str]]
    """The tasks that are kept only because of the cutoffs, each with the reason."""


def select(database: Backend, task_ids: Collection[str], cutoffs: Cutoffs | None = None) -> Selection:
    """Find the families of the given tasks, and decide which members can be removed.

    This only reads, in short queries.
    """
    members: dict[str, Member] = {}
    found = _members(database, _BY_ID, task_ids)
    while new := {each.task_id: each for each in found if each.task_id not in members}:
        members |= new
        found = _members(database, BY_PARENT, new) + _members(database, _BY_SUBJECT, new)
    needed_by: defaultdict[str, list[str]] = defaultdict(list)
    for task_id, holder in _paged(database, _MAY_NEED, members):
        needed_by[holder].append(task_id)
    unfinished = {each: "it has not ended" for each in sorted(members) if members[each].state not in TERMINAL}
    outsiders = needed_by.keys() - members.keys()
    kept = _with_needed(unfinished, outsiders, members, needed_by, keeps_owners=True)
    ended = {task_id: each for task_id, each in members.items() if task_id not in kept}
    young = {} if cutoffs is None else _too_young(ended, cutoffs)
    spared = _with_needed(young, (), ended, needed_by, keeps_owners=False)
    order = sorted(
        ended.keys() - spared.keys(), key=lambda task_id: (members[task_id].notice_of is None, task_id)
    )
    return Selection(
        [members[each] for each in order],
        [(members[each], why) for each, why in kept.items()],
        [(members[each], why) for each, why in spared.items()],
    )


def erase(
    database: Backend,
    selection: Selection,
    by: Actor,
    chosen_by: str,
    progress: Callable[[int], object],
) -> list[Member]:
    """Remove the removable tasks of a selection, and any rows that an interrupted removal has left behind.

    Args:
        database: The store.
        selection: The tasks to remove.
        by: Who removes them and why, for the audit.
        chosen_by: The criteria that selected the tasks, without their values, for the audit.
        progress: Called after each transaction that has removed tasks, with the number of tasks removed so far.

    Returns:
        The tasks that could not be removed.
    """
    members = rest = left = selection.removable
    removing = delete_in_batches.Removal(
        database, by if members else Actor(), f"tasks chosen by {chosen_by}", progress
    )

    def remove(tx: Transaction, most: int, positions: range) -> tuple[int, range]:
        runs = {rest[each].task_id: rest[each].run_id for each in positions[:most]}
        return _remove_members(tx, runs, with_descendants=not selection.spared), positions[most:]

    with removing.running(ended_before=database.now() if members else NEVER):
        _clear_audit(database, [each.task_id for each in members])
        while rest:
            removing.remove(remove, range(len(rest)))
            # Repeat while there is progress: a task may have been kept for another task that is now removed.
            left = _remaining(database, rest)
            rest = left if len(left) < len(rest) else []
        removing.finish()
        database.write(lambda tx: tx.changes(_FORGET_MESSAGES))
        left = _remaining(database, left)
        removing.removed = len(members) - len(left)
    return left


def _members(database: Backend, source: str, task_ids: Collection[str]) -> list[Member]:
    return [Member(*row) for row in _paged(database, f"SELECT {_COLUMNS} FROM {source}", task_ids)]  # noqa: S608 - constants


def _remaining(database: Backend, members: Sequence[Member]) -> list[Member]:
    """Return the members whose tasks still exist."""
    found = {each.task_id for each in _members(database, _BY_ID, [each.task_id for each in members])}
    return [each for each in members if each.task_id in found]


def _clear_audit(database: Backend, task_ids: Collection[str]) -> None:
    """Remove the values of the given tasks from the audit log, and the filters of bulk actions on them.

    The log still says who did what, when and why.
    """
    keys = sorted({key for (key,) in _paged(database, _AUDITED, task_ids)})
    for start in range(0, len(keys), delete_in_batches.BATCH):
        database.write(partial(_clear_entries, keys=keys[start : start + delete_in_batches.BATCH]))


def _remove_members(tx: Transaction, runs: Mapping[str, str], *, with_descendants: bool) -> int:
    """Remove tasks unless they were requeued meanwhile or are still needed, and return how many were removed.

    Args:
        tx: The open transaction.
        runs: Maps each task's id to the id of its latest run at the time of the selection.
        with_descendants: Whether any later cleanup may remove the remaining children, whatever their age.
    """
    removed: set[str] = set()
    sql = (
        f"{with_judged(_BY_ID)} SELECT seq, task_id, last_attempt_run FROM judged t WHERE "  # noqa: S608
        f"{HAS_ENDED} AND NOT is_kept"
    )
    # Repeat, because removing a parent makes its children removable.
    while ready := {
        task_id: row
        for row, task_id, run_id in tx.locked_rows(
            sql, (json.dumps([*runs.keys() - removed]),), task=ROWID_COLUMN
        )
        if run_id == runs[task_id]
    }:
        delete_in_batches.erase_rows(tx, ready)
        removed |= ready.keys()
    if with_descendants:
        delete_in_batches.record_parents(tx, removed)
    return len(removed)


def _paged(database: Backend, sql: str, task_ids: Collection[str]) -> Iterator[Any]:
    """Yield the rows of a query whose parameter is a JSON list of ids, passing `_PAGE` ids at a time."""
    ids = list(task_ids)
    for start in range(0, len(ids), _PAGE):
        yield from database.read(partial(fetch, sql=sql, values=(json.dumps(ids[start : start + _PAGE]),)))


def _with_needed(
    kept: dict[str, str],
    outsiders: Collection[str],
    members: Mapping[str, Member],
    needed_by: Mapping[str, Sequence[str]],
    *,
    keeps_owners: bool,
) -> dict[str, str]:
    """Add to the `kept` members, which have their reasons by task id, all members that must stay with them.

    Args:
        kept: The members that stay for a reason of their own.
        outsiders: The ids of other tasks that stay.
        members: The tasks that may be added.
        needed_by: The members that each task may need, by its id.
        keeps_owners: Whether a member also keeps its parent, and the task that it is a notice about.
    """
    staying = [*kept, *outsiders]
    for task_id in staying:  # The list grows during the loop.
        reasons = dict.fromkeys(needed_by.get(task_id, ()), f"task {task_id} may still need it")
        if keeps_owners and task_id in members:
            for owner in filter(None, (members[task_id].parent_id, members[task_id].notice_of)):
                reasons[owner] = f"the related task {task_id} is kept"
        for other, why in reasons.items():
            if other in members and other not in kept:
                kept[other] = why
                staying.append(other)
    return kept


def _too_young(ended: Mapping[str, Member], cutoffs: Cutoffs) -> dict[str, str]:
    """Return the reason for each of these ended tasks that a cleanup by age would keep, by task id."""
    return {
        task_id: "it is not old enough"
        if (each.ended_at or "") >= cutoffs.usual
        else "its retention period has not expired"
        for task_id, each in sorted(ended.items())
        if not cutoffs.removes(each.state, each.name, each.ended_at or "")
    }


def _clear_entries(tx: Transaction, keys: Sequence[str]) -> None:
    for key in keys:
        action, at, before, total = tx.execute(
            "SELECT action, at, before, total FROM dura_audit WHERE entry_id = ?", (key,)
        ).fetchone()
        if total is not None:
            tx.execute(
                f"UPDATE dura_audit SET target = ?, each = CASE WHEN action NOT IN {_WITH_VALUES} THEN each END, "  # noqa: S608 - a constant
                "original = NULL WHERE entry_id = ?",
                (plural(total, "task"), key),
            )
            continue
        if action == "answer":
            # Delete the answer's event here too, since a restart or a requeue may have deleted the step
            # through which `delete_in_batches.erase_rows` finds it.
            tx.execute(REMOVE_ANSWERS, (at, before))
        tx.execute(
            "UPDATE dura_audit SET before = NULL, after = NULL, original = NULL WHERE entry_id = ?", (key,)
        )
