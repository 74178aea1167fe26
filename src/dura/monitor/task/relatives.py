"""A task's relatives: its parent, the progress of its descendants, and their tree."""

from collections.abc import Iterator
from datetime import datetime
from typing import Final

from dura.base.states import TERMINAL, State
from dura.base.text.display import number, printable, short_id
from dura.db.connection import Row
from dura.db.read_transaction import ReadTransaction
from dura.monitor.format import cells
from dura.monitor.format.cells import EMPTY, FAINT, Cell, cell, plain
from dura.monitor.format.format_values import at, at_least, children, what_remains
from dura.monitor.format.task_labels import MAX_PARAMS_CHARS, task_cell, with_id
from dura.monitor.lists.tasks.tasks import Caches, task_rows
from dura.monitor.task.steps import Fact, row, section
from dura.parsing.durations import duration
from dura.records import TaskDetail, TaskRow
from dura.records.monitor.list_rows import Descendant, Family
from dura.store.queries.decode_rows import record, shortened

MAX_COUNTED_DESCENDANTS: Final = 20_000
"""Maximum number of descendants that are counted, and of one task's children that `tree` chooses from."""


_SHOWN: Final = (8, 3, 2)
"""Maximum number of children per task that `tree` returns, at depths 1, 2 and 3."""

_STATE: Final = (
    "CASE WHEN COALESCE(t.replaced_by, t.replaced_at) IS NOT NULL THEN 'replaced' ELSE t.state END"
)
"""SQL for the state of the task `t`, or `replaced` if a requeue has spawned another task in its place."""


# --- reading ------------------------------------------------------------------------------------------------


def family(tx: ReadTransaction, task_id: str, caches: Caches) -> Family:
    """Count a task's descendants by state, and read a sample of them."""
    counted = tx.rows(
        f"""
        WITH RECURSIVE family (task_id, state) AS (
            SELECT * FROM (SELECT t.task_id, {_STATE} FROM tasks t WHERE t.parent_id = :task LIMIT :most) children
            UNION ALL SELECT t.task_id, {_STATE} FROM family JOIN tasks t ON t.parent_id = family.task_id
            WHERE family.state != 'replaced'
        )
        SELECT state, COUNT(*) FROM (SELECT state FROM family LIMIT :most) counted GROUP BY state
        """,  # noqa: S608 - a constant
        {"task": task_id, "most": MAX_COUNTED_DESCENDANTS},
    )
    counts, rows = {row[0]: row[1] for row in counted}, list(_tree(tx, task_id))
    tasks = {task.task_id: task for task in task_rows(tx, [row["seq"] for row in rows], caches)}
    return Family(
        children=tx.count("SELECT COUNT(*) FROM tasks WHERE parent_id = ?", (task_id,)),
        **{str(state): counts.get(state, 0) for state in (*State, "replaced")},
        capped=tx.truncated or sum(counts.values()) == MAX_COUNTED_DESCENDANTS,
        tree=tuple(
            record(Descendant, row, task=task, params=shortened(str(row["params"]), MAX_PARAMS_CHARS))
            for row in rows
            if (task := tasks.get(row["task_id"]))
        ),
    )


def _tree(tx: ReadTransaction, task_id: str, depth: int = 1) -> Iterator[Row]:
    """Yield a sample of a task's descendants, depth first. Failed and live tasks are preferred."""
    rows = tx.rows(
        f"""
        SELECT t.rowid AS seq, t.task_id, t.parent_step AS step_name, substr(t.params, 1, ?) AS params, ? AS depth,
               (SELECT COUNT(*) FROM tasks c WHERE c.parent_id = t.task_id) AS children, pick.state
        FROM (
            SELECT * FROM (SELECT t.rowid AS seq, {_STATE} AS state FROM tasks t WHERE t.parent_id = ? LIMIT ?) children
            ORDER BY CASE state WHEN 'failed' THEN 0 WHEN 'cancelled' THEN 2 WHEN 'completed' THEN 3
                WHEN 'replaced' THEN 4 ELSE 1 END, seq LIMIT ?
        ) pick JOIN tasks t ON t.rowid = pick.seq ORDER BY t.rowid
        """,  # noqa: S608 - a constant
        (MAX_PARAMS_CHARS + 1, depth, task_id, MAX_COUNTED_DESCENDANTS, _SHOWN[depth - 1]),
    )
    for each in rows:
        yield each
        if each["children"] and depth < len(_SHOWN) and each["state"] != "replaced":
            yield from _tree(tx, each["task_id"], depth + 1)


# --- showing ------------------------------------------------------------------------------------------------


def whose(detail: TaskDetail) -> Cell:
    """Show of which task this is a child, a copy or a notice, and how that task has ended."""
    if detail.task.parent_id is not None:
        relation, task_id, other = "child of", detail.task.parent_id, detail.parent
    elif detail.copied_from is not None:
        return cell(f"   copy of {printable(short_id(detail.copied_from))}", FAINT)
    elif detail.notice_of is not None:
        relation, task_id, other = "notice of", detail.notice_of, detail.reported
    else:
        return EMPTY
    if other is None:
        return cell(f"   {relation} {printable(short_id(task_id))} (removed)", FAINT)
    [(state, style)] = cells.task_state(other)
    return (
        (f"   {relation} ", FAINT),
        *with_id(other),
        (f" ({state[2:]})" if other.state in TERMINAL else "", style),
    )


def family_progress(family: Family | None) -> Cell:
    """How many of a task's descendants have ended, and their states."""
    if family is None or not family.total:
        return EMPTY
    ended = family.total - family.live
    states = (State.FAILED, State.CANCELLED, State.RUNNING, State.SLEEPING, State.PENDING)
    who = "descendants" if family.total + family.replaced > family.children else "children"
    return (
        *cells.progress_bar(ended, family.total, 10, "green", thin=True),
        (f" {number(ended)} of {at_least(number(family.total), family.capped)} {who} ended", ""),
        *(
            (f"  {number(count)} {state}", cells.STYLES[state])
            for state in states
            if (count := getattr(family, state))
        ),
        (f"  {number(family.replaced)} replaced" if family.replaced else "", FAINT),
    )


def relative_facts(detail: TaskDetail, now: datetime) -> Iterator[Fact]:
    """Yield sections for the task that this one is a notice of, for its parent, and for its descendants."""
    parent, reported = detail.parent, detail.reported
    if reported is not None and (parent is None or parent.task_id != reported.task_id):
        yield from (section("NOTICE OF"), _relative(reported, "", reported.state, now))
    if parent is not None:
        yield from (section("PARENT"), _relative(parent, "", parent.state, now))
    if detail.family is None:
        return
    yield section("CHILDREN")
    tree, trunk = detail.family.tree, ""
    for place, member in enumerate(tree):
        following = next((each.depth for each in tree[place + 1 :] if each.depth <= member.depth), 0)
        trunk, is_last = trunk[: 2 * (member.depth - 1)], following != member.depth
        about = children(member.children) if member.children else ""
        yield _relative(member.task, trunk + ("└ " if is_last else "├ "), about, now)
        trunk += "  " if is_last else "│ "
    if (more := detail.family.children - sum(member.depth == 1 for member in tree)) > 0:
        how = cell(f"the filter parent:{short_id(detail.task.task_id)} lists all", FAINT)
        yield Fact("children", row(cell(f"  and {more:,} more"), how), children_of=detail.task.task_id)


def _relative(task: TaskRow, branch: str, otherwise: str, now: datetime) -> Fact:
    """Return the row of a related task, with its label and its error, what it waits for, or else `otherwise`."""
    about = (printable(otherwise), FAINT)
    if task.replaced_by:
        about = (f"replaced by {short_id(task.replaced_by)}", FAINT)
    elif task.state == State.FAILED:
        about = (printable(task.error or otherwise), "red")
    elif task.remaining is not None:
        about = (f"waits for {what_remains(task.remaining)}", "magenta")
    [(state, style)], (name, *rest) = cells.task_state(task), task_cell(task)
    value = ((f"{plain(tuple(rest))} ".lstrip(), ""), (f"{short_id(task.task_id)} ", FAINT), about)
    lasted = (
        duration((task.ended_at - task.started_at).total_seconds())
        if task.ended_at and task.started_at
        else ""
    )
    shown = row(
        ((f"  {branch}", FAINT), (state[:2], style), name),
        value,
        lasted,
        at(task.ended_at or task.started_at, now),
    )
    return Fact(f"task\0{task.task_id}", shown, relative=task)
