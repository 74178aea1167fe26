"""The targets of a bulk action, which its dialog collects page by page, and the lines that list them."""

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from rich.cells import cell_len

from dura.actions.action import Action
from dura.base.text.display import number, short_id
from dura.monitor.format import cells
from dura.monitor.format.cells import FAINT, Cell, cell
from dura.monitor.format.clipping import clip
from dura.monitor.lists.tasks.failures import counted_errors
from dura.records.monitor.health import count_errors
from dura_tui.actions.selection import Found, Target
from dura_tui.actions.task_label import TaskLabel, cut_labels, task_label
from dura_tui.dialogs.dialog import Dialog

MAX_TARGETS: Final = 20_000
"""Maximum number of targets of one bulk action. The user must repeat the action for the rest."""

_MIN_TARGET_ROWS, _MAX_TARGET_ROWS = 2, 8
_MIN_OTHER_ROWS: Final = 20
"""The rows of the screen that are kept for the frame, the ways, the plan and the confirmation."""
_MIN_ROWS_TO_WRAP: Final = 30
"""On a screen with fewer rows, each remark about the targets is cut to one line."""
_KINDS_SHOWN: Final = 4


class Matches:
    """The targets that a dialog has found so far, and the rows that it has left out."""

    def __init__(self, dialog: Dialog[Any], action: Action, why_unfit: Callable[[Target], str]) -> None:
        self._dialog, self._action, self._why_unfit = dialog, action, why_unfit
        self.targets: list[Target] = []
        self.are_found = False
        self.following: str | None = None
        self.has_more = False
        self.moved: Counter[str] = Counter()
        """The number of targets that changed since the user saw them, by a description of their new state."""
        self._unfit: Counter[str] = Counter()
        self._errors: list[Cell] = []
        """Lines that show how many targets failed with each error. Empty unless the errors differ."""

    def take(self, part: Found) -> None:
        """Add a page of the selection, without the rows to which the action does not apply."""
        followed = part.in_same_run if self._action.is_urgent else ()
        tasks = {target.task_id for target in self.targets}
        for target in (*part.targets, *followed):
            if kind := self._why_unfit(target):
                self._unfit[kind] += 1
            elif not (
                self._action.states and target.task_id in tasks
            ):  # A task has a row for each of its waits.
                tasks.add(target.task_id)
                self.targets.append(target)
        self.moved.update(now_is for target, now_is in part.moved if target not in followed)
        self.following = part.following
        is_full = len(self.targets) >= MAX_TARGETS and part.following is not None
        self.has_more |= part.capped or is_full or len(self.targets) > MAX_TARGETS
        del self.targets[MAX_TARGETS:]
        self.are_found = is_full or part.following is None
        if not self.are_found:
            return
        errors = count_errors([target.error for target in self.targets if target.error is not None])
        self._errors = counted_errors(errors, len(self.targets)) if errors.different > 1 else []

    def remarks(self) -> list[Cell]:
        """Return the lines about the targets' errors, and about the rows that are left out."""
        remarks = list(self._errors)
        for why, kinds in (("changed meanwhile", self.moved), ("action does not apply", self._unfit)):
            if kinds:
                shown = ", ".join(
                    f"{number(count)} {kind}" for kind, count in kinds.most_common(_KINDS_SHOWN)
                )
                others = " …" if len(kinds) > _KINDS_SHOWN else ""
                remarks.append(cell(f"left out ({why}): {shown}{others}", "yellow"))
        if self._dialog.app.size.height >= _MIN_ROWS_TO_WRAP or not self._errors:
            return remarks
        room = self._dialog.make_room(max(cell_len(cells.plain(each)) for each in remarks))
        return [
            (*start, (clip(text, room - cell_len(cells.plain(tuple(start)))), style))
            for *start, (text, style) in remarks
        ]

    def lines(self) -> list[Cell]:
        """Return a line for each of the first targets, and the remarks."""
        remarks = self.remarks()
        spare = self._dialog.app.size.height - _MIN_OTHER_ROWS - len(remarks)
        rows = min(max(spare, _MIN_TARGET_ROWS), _MAX_TARGET_ROWS)
        named = self.targets if len(self.targets) <= rows else self.targets[: rows - 1]
        ids = [f" {short_id(each.task_id)}" if each.task_id else "" for each in named]
        labels = [task_label(each.as_named) if each.task_id else TaskLabel(name=each.title) for each in named]
        beside = len("  ") + max(map(len, ids), default=0)
        room = (
            self._dialog.make_room(max((cell_len(str(each)) for each in labels), default=0) + beside) - beside
        )
        found: list[Cell] = [
            ((f"  {label}", ""), (shown_id, FAINT))
            for label, shown_id in zip(cut_labels(labels, room) if named else (), ids, strict=True)
        ]
        rest = len(self.targets) - len(named)
        return [*found, *([cell(f"  … and {number(rest)} more", FAINT)] if rest else []), *remarks]
