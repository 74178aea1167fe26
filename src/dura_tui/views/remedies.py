"""What the overview offers against a problem: the advice in full, and the keys that follow it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from rich.cells import cell_len, set_cell_size
from rich.console import Console
from rich.text import Text

from dura.presentation.cells import FAINT, plain
from dura.presentation.problem import Kind, Problem, field_filter, text_filter
from dura.records import Approval, Cause, Condition, Lease, Snapshot
from dura_tui.actions.registry import ACTIONS
from dura_tui.actions.requests import Target
from dura_tui.settings.keys import Keymap
from dura_tui.views.selections import failed_in_group
from dura_tui.views.targets import target_of

_ACTIONS: Final = {
    Kind.DEADLOCK: ("cancel",),
    Kind.HUNG: ("release",),
    Kind.CRASHES: ("cancel",),
    Kind.CANNOT_RUN: ("cancel",),
    Kind.PAUSED: ("resume",),
    Kind.SCHEDULE_PAUSED: ("resume",),
    Kind.SCHEDULE_STUCK: ("cancel",),
    Kind.FAILED: ("requeue", "acknowledge"),
    Kind.UNDO_FAILED: ("requeue",),
    Kind.RETRYING: ("wake",),
    Kind.QUESTIONS: ("answer",),
}

_ACTIONS_AT_CHAIN_END: Final = {
    Cause.QUESTION: ("answer",),
    Cause.MESSAGE: ("send",),
    Cause.EVENT: ("emit",),
    Cause.DEBOUNCE: ("wake",),
    Cause.HUNG: ("release",),
}
"""For other problems that name a task, by what holds up that task."""

_ACTING_VIEWS: Final = ("tasks", "leases", "sleeping", "failures", "approvals", "queues", "schedules")

_NOT_ACKNOWLEDGED: Final = (Condition(field="acknowledged", values=("no",)),)

_OVERLAP: Final = 10
"""Cells of a cut row that are repeated at least, so that its rest can be understood."""

_MOST_REST_LINES: Final = 2
_INDENT: Final = "   "


@dataclass(frozen=True, slots=True, kw_only=True)
class Remedy:
    """The actions that help against a problem."""

    actions: tuple[str, ...] = ()
    target: Target | None = None
    """What they act on. None if it must first be chosen in the list or task that Enter opens."""


def remedy_of(problem: Problem, snapshot: Snapshot) -> Remedy:
    """What the monitor can do against a problem of this snapshot."""
    if not problem.advice or not (problem.task_id or problem.view in _ACTING_VIEWS):
        return Remedy()
    causes = (each.end.cause for each in snapshot.holdups if each.end.task_id == problem.task_id)
    at_end = next((_ACTIONS_AT_CHAIN_END.get(cause, ()) for cause in causes), ())
    # Problems of one kind differ in their advice, and a key must not do what is not advised.
    actions = tuple(name for name in _ACTIONS.get(problem.kind, at_end) if name in problem.advice)
    return Remedy(actions=actions, target=_target(problem, snapshot) if actions else None)


def remedy_lines(
    problem: Problem, remedy: Remedy, keymap: Keymap, console: Console, *, width: int, cut_at: int
) -> list[Text]:
    """The end of the problem's text if its row has only `cut_at` cells, then the advice, and the keys."""
    room = max(width - len(_INDENT) - 1, 10)
    lines = list(Text(_rest(plain(problem.text), cut_at)[: 4 * room]).wrap(console, room))
    if len(lines) > _MOST_REST_LINES:
        lines = lines[:_MOST_REST_LINES]
        lines[-1].rstrip()
        lines[-1].truncate(room - 1)
        lines[-1].append("…")
    lines = [Text(_INDENT) + line for line in lines if line]
    if problem.advice:
        first, *others = Text(problem.advice).wrap(console, room)
        lines += [Text(" → ") + first, *(Text(_INDENT) + line for line in others)]
    if keys := _keys(remedy, keymap):
        if lines[-1].cell_len + len(_INDENT) + keys.cell_len < width:
            lines[-1] += Text(_INDENT) + keys
        else:
            lines += [Text(_INDENT) + line for line in keys.wrap(console, room)]
    return lines


def _target(problem: Problem, snapshot: Snapshot) -> Target | None:
    """What the problem is about, if the snapshot has all that an action compares with the store."""
    if problem.task_id is not None:
        rows: list[Lease | Approval] = [lease for worker in snapshot.workers for lease in worker.holding]
        rows += snapshot.questions
        return next((target_of(row) for row in rows if row.task_id == problem.task_id), None)
    found: list[Target | None] = []
    if problem.kind is Kind.QUESTIONS:
        found = [target_of(asked) for asked in snapshot.questions]
    elif problem.kind is Kind.PAUSED:
        queues = (each.queue for each in snapshot.paused if text_filter(each.queue) == problem.filter)
        found = [Target(queue=queue, paused=True) for queue in queues]
    elif problem.kind is Kind.SCHEDULE_PAUSED:
        paused = (row for row in snapshot.schedules if row.paused_at is not None and not row.added)
        found = [target_of(row) for row in paused if text_filter(row.name) == problem.filter]
    elif problem.view == "failures" and snapshot.failure_groups is not None:
        found = [
            Target(many=failed_in_group(group, () if group.tasks == problem.tasks else _NOT_ACKNOWLEDGED))
            for group in snapshot.failure_groups.groups
            if field_filter("error", group.key) == problem.filter
        ]
    return next(iter(found), None)


def _rest(said: str, cut_at: int) -> str:
    """What a row has no room for, after the last words that it shows."""
    if cell_len(said) <= cut_at:
        return ""
    shown = set_cell_size(said, max(cut_at - _OVERLAP, 0))
    whole_words = shown.rfind(" ") + 1
    return "…" + said[whole_words if whole_words > len(shown) // 2 else len(shown.rstrip()) :]


def _keys(remedy: Remedy, keymap: Keymap) -> Text:
    """For example `R requeue  K acknowledge`, or `enter then w wake`."""
    keys = Text("  ").join(
        Text.assemble((keymap.for_action(f"act('{name}')") or "", "bold blue"), f" {ACTIONS[name].label}")
        for name in remedy.actions
    )
    if keys and remedy.target is None:
        return Text.assemble(("enter", "bold blue"), (", then ", FAINT), keys)
    return keys
