"""What the overview offers against a problem: the advice in full, and the keys that follow it."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from rich.cells import cell_len, set_cell_size
from rich.console import Console
from rich.text import Text

from dura.presentation.cells import FAINT, plain
from dura.presentation.problems.problem import Kind, Problem
from dura.records import Approval, Condition, Lease, Snapshot
from dura_tui.actions.registry import ACTIONS
from dura_tui.actions.requests import Target
from dura_tui.settings.keys import Keymap
from dura_tui.views.selections import failed_in_group
from dura_tui.views.targets import target_of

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
    return Remedy(actions=problem.actions, target=_target(problem, snapshot) if problem.actions else None)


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
        found = [Target(queue=problem.subject, paused=True)]
    elif problem.kind is Kind.SCHEDULE_PAUSED:
        found = [target_of(row) for row in snapshot.schedules if row.name == problem.subject]
    elif problem.kind in (Kind.FAILED, Kind.UNDO_FAILED) and snapshot.failure_groups is not None:
        found = [
            Target(
                many=failed_in_group(
                    replace(group, asking=0), () if group.tasks == problem.tasks else _NOT_ACKNOWLEDGED
                )
            )
            for group in snapshot.failure_groups.groups
            if group.key == problem.subject
        ]
    elif problem.kind is Kind.ASKS_BEFORE_UNDO and snapshot.failure_groups is not None:
        found = [
            Target(many=failed_in_group(replace(group, tasks=0)))
            for group in snapshot.failure_groups.groups
            if group.key == problem.subject and group.asking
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
