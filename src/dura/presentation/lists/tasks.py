"""The list of tasks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final

from dura.presentation import cells
from dura.presentation.cells import EMPTY, FAINT, Cell, cell
from dura.presentation.naming import task_cell
from dura.presentation.parameters import Differences, differences_in
from dura.presentation.table import CellContext, Column, Table, age, count, task_id, text
from dura.presentation.task.journal import in_list
from dura.presentation.task.steps import retry_wait
from dura.presentation.task.waiting import Awaited, awaited_by
from dura.presentation.text import NOTHING, compact, roughly_ago
from dura.records import Snapshot, TaskQuery, TaskRow, Want
from dura.reserved import WaitKind, wait_target
from dura.states import State
from dura.text.display import plural, printable
from dura.text.durations import duration

AGE_ORDERS: Final = {"age": "newest", "-age": "oldest"}
"""The store's names for the two orders that people also call by the column AGE."""

MIN_ID_PART: Final = 4
"""Characters of an id that are needed to find its task."""

MAX_CANDIDATES: Final = 10
"""How many tasks are listed if a part of an id names several."""


def ambiguous_id(part: str, found: Sequence[TaskRow]) -> str:
    """What to answer if several tasks have this in their ids."""
    shown = found[:MAX_CANDIDATES]
    count = f"more than {MAX_CANDIDATES}" if len(found) > MAX_CANDIDATES else len(found)
    widest = max(len(printable(task.name)) for task in shown)
    lines = [f"{part!r} is in the ids of {count} tasks; give more of the one you mean:"]
    for task in shown:
        name = printable(task.name).ljust(widest)
        lines.append(f"{task.task_id}  {task.state:<9}  {name}  {task.idempotency_key or ''}".rstrip())
    return "\n".join(map(printable, lines))


_NEXT_WIDTH: Final = 15

_NEXT_WORDS: Final = {
    Awaited.FUNCTION: ("lease: {} left", "its end"),
    Awaited.RATE: ("its turn in {}", "its turn"),
    Awaited.MESSAGE: ("timeout in {}", "a message"),
    Awaited.POLL: ("polls in {}", "a poll"),
    Awaited.EVENT: ("event: {} left", "an event"),
    Awaited.STEP_RETRY: ("resumes in {}", "a retry"),
    Awaited.RETRY: ("retry in {}", "a retry"),
    Awaited.DEBOUNCE: ("starts in {}", "its start"),
    Awaited.START: ("starts in {}", "its start"),
    Awaited.HANDLER: ("retry in {}", "a retry"),
    Awaited.TIMER: ("wakes in {}", "sleeps"),
}
"""What comes next for a task that may have a due time: the words around a countdown, and those without one."""


def next_cell(task: TaskRow, context: CellContext) -> Cell:
    """When the task moves next by itself, how long it took to complete, or when it ended otherwise."""
    if (page := context.snapshot.tasks) is not None and task.wake_event in page.undo_questions:
        return cell("resume or undo?", "yellow")
    now = context.now
    if task.ending is not None:
        return cell("stopping" if task.is_stopping else "undoing steps", "yellow")
    match awaited_by(task):
        case Awaited.NOTHING if task.state == State.COMPLETED and task.started_at and task.ended_at:
            return (
                ("took ", FAINT),
                (duration(max((task.ended_at - task.started_at).total_seconds(), 0)), ""),
            )
        case Awaited.NOTHING:
            return cell(f"ended {roughly_ago(task.ended_at, now)} ago" if task.ended_at else NOTHING, FAINT)
        case Awaited.WORKER if task.queue in context.paused_queues:
            return cell("queue paused", "yellow")
        case Awaited.WORKER:
            return cell("queue's limit") if task.queue in context.full_queues else cell("a worker", FAINT)
        case Awaited.EVENT if (kind := wait_target(task.wake_event or "").kind) is not WaitKind.EVENT:
            return _countdown(
                task, now, "timeout in {}", "an answer" if kind is WaitKind.ANSWER else "another task"
            )
        case Awaited.FUNCTION if task.is_renewed:
            return cell("lease renewed", FAINT)
        case Awaited.LIMIT:
            return cell("its limit")
        case Awaited.SEVERAL if left := task.remaining:
            many_children = left.total is not None and left.count != 1
            return cell(
                f"{compact(left.count)} children"
                if many_children
                else plural(left.count, printable(left.kind))
            )
        case other:
            return _countdown(task, now, *_NEXT_WORDS[other])


def state_cell(task: TaskRow) -> Cell:
    """The state; a failure that was acknowledged is faint, and has a tick."""
    state = cells.task_state(task)
    return cell(f"{cells.plain(state)} ✓", FAINT) if task.acknowledged else state


def _countdown(task: TaskRow, now: datetime, words: str, without_time: str) -> Cell:
    """For example `retry in 1m 30s`. The smaller unit is left out if the column has no room for it."""
    if task.due_at is None:
        return cell(without_time)
    [(left, style)] = cells.task_countdown(task, now)
    if task.due_at <= now:
        # There is no room for the words, and `overdue 4s` is what matters.
        return cell(left, style)
    if len(words.format(left)) > _NEXT_WIDTH:
        left = left.split()[0]
    before, after = words.split("{}")
    return ((before, FAINT), (left, style), (after, FAINT))


def _listed(snapshot: Snapshot) -> Sequence[TaskRow]:
    return snapshot.tasks.tasks if snapshot.tasks else ()


def _state(task: TaskRow, context: CellContext) -> Cell:
    """The cell for a task's state.

    In a pipe, a retrying task is shown as `sleeping`, so that scripts find it.
    """
    return cells.state(task.state) if context.full_ids and task.state == State.SLEEPING else state_cell(task)


def _task(task: TaskRow, context: CellContext) -> Cell:
    return task_cell(task, differences_in(context, _listed), whole_key=context.full_ids)


def _attempts(task: TaskRow, _: CellContext) -> Cell:
    return cells.attempts(task.attempts, task.max_attempts, task.round)


def _latest_failure(task: TaskRow, _: CellContext) -> Cell:
    if task.error is None and task.next_retry is not None:
        return (("none; waits for ", FAINT), *retry_wait(task.next_retry))
    if task.acknowledged:
        return cell(printable(f"acknowledged: {task.error or ''}"), FAINT)
    return cell(printable(task.error or ""), "red" if task.state == State.FAILED else FAINT)


TASKS: Final[Table[TaskRow]] = Table(
    title="Tasks",
    want=lambda limit, where: Want(tasks=TaskQuery(where=where, limit=limit)),
    parts=("tasks",),
    records=_listed,
    key=lambda row: row.task_id,
    empty="No task matches.",
    columns=(
        Column("STATE", 11, _state, sort="state"),
        Column("TASK", 0, _task, middle=True, named=True, sort="name"),
        task_id(96),
        text("QUEUE", "queue", 14, min_width=130, sort="queue"),
        count("PRIORITY", "priority", 8, min_width=140, sort="priority"),
        Column("RUN", 0, _attempts, min_width=84, right=True, sort="attempts", largest_first=True),
        Column("STEPS", 13, lambda row, _: in_list(row), min_width=78, sort="progress", largest_first=True),
        Column("NEXT", _NEXT_WIDTH, next_cell, min_width=70, sort="due"),
        age("AGE", "enqueued_at", min_width=60, sort="age"),
        Column("LATEST FAILURE", 0, _latest_failure, min_width=150, always_printed=True, sort="error"),
    ),
)


def _next_or_error(task: TaskRow, context: CellContext) -> Cell:
    return (_latest_failure if task.state == State.FAILED and task.error else next_cell)(task, context)


def _earlier_failure(task: TaskRow, context: CellContext) -> Cell:
    failure = _latest_failure(task, context)
    return failure if task.state != State.FAILED and cells.plain(failure) else EMPTY


def _on_screen(column: Column) -> Column:
    """Most screens have no room for the last column, so a failed task has its error under NEXT."""
    if column.cell is next_cell:
        return replace(column, width=0, cell=_next_or_error)
    if column.cell is _latest_failure:
        return replace(column, label="EARLIER FAILURE", cell=_earlier_failure, usual=EMPTY)
    return column


def tasks_with(differences: Differences) -> Table[TaskRow]:
    """Return `TASKS` for a screen that keeps one `Differences` object across its refreshes."""

    def task(row: TaskRow, _: CellContext) -> Cell:
        return task_cell(row, differences)

    columns = (replace(column, cell=task) if column.cell is _task else column for column in TASKS.columns)
    return replace(TASKS, columns=tuple(map(_on_screen, columns)), empty="No tasks yet.")
