"""The dialogs of requeue, extend and clean up, and which action has which dialog."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, Final

from rich.text import Text
from textual import on
from textual.events import Key
from textual.widget import Widget
from textual.widgets import Input, OptionList
from textual.widgets.option_list import Option

from dura.durations import parse_duration
from dura.presentation.cells import EMPTY, Cell, cell
from dura.presentation.error import failed_step
from dura.presentation.printing import lines
from dura.presentation.steps import after_requeue
from dura.records import CheckpointRow, Removable, Snapshot, StepCount, TaskDetail, Want
from dura.records.steps import DROPPED_BY_REQUEUE, NEUTRAL
from dura.states import State
from dura_tui import format as fmt
from dura_tui.actions.action import Action
from dura_tui.actions.requests import ActionRequest, Selection, Target
from dura_tui.dialogs.action import ActionDialog
from dura_tui.dialogs.answer import AnswerDialog
from dura_tui.dialogs.dialog import Paragraph
from dura_tui.dialogs.emit import EmitDialog
from dura_tui.dialogs.state import DeleteDialog, EditDialog
from dura_tui.widgets.entry import Entry

_ASKED: Final = 2_000
"""Tasks whose finished steps are counted."""

_DIGITS: Final = frozenset("123456789")

_STEPS_NAMED: Final = 4

_KEEP, _SCRATCH, _STEP = "keep", "scratch", "step:"

_DEFAULT_SECS: Final = "120"
_MOST_SECS: Final = 7 * 24 * 3600
_DEFAULT_AGE: Final = "30d"


class _RequeueDialog(ActionDialog):
    """Asks which finished steps the new run keeps. For one task, `y` keeps all, and a digit begins again from a step."""

    field_keys = "y does it · 1-9 from that step · enter goes on · esc leaves"

    _detail: TaskDetail | None = None
    """The task, if it is one."""
    _steps: tuple[StepCount, ...] | None = None
    """How many of them have finished which step, if they are many."""
    _partial = False

    def fields(self) -> Sequence[Widget]:
        self._ways = OptionList(id="ways", compact=True, markup=False)
        self._forecast = Paragraph(id="forecast")
        return (self._ways, self._forecast) if self.selection is None else (self._ways,)

    def begin_fields(self) -> None:
        """Until the steps are read, offer the two ways that need none."""
        self._offer()

    def first_field(self) -> Widget:
        return self._ways

    def field_wants(self, want: Want) -> Want:
        if self.selection is None:
            return replace(want, task_id=self.targets[0].task_id)
        ids = tuple(target.task_id for target in self.targets[:_ASKED] if target.task_id)
        return replace(want, finished_steps=ids) if self._steps is None else want

    def fill_in(self, snapshot: Snapshot) -> None:
        detail = snapshot.task
        if self.selection is not None:
            if self._steps is None:
                self._steps = snapshot.finished_steps
                self._partial = "finished_steps" in snapshot.truncated
                self._offer()
        elif detail is not None and detail.task.task_id == self.targets[0].task_id:
            before, self._detail = self._detail, detail
            if before is None or before.checkpoints != detail.checkpoints:
                self._offer()

    def _offer(self) -> None:
        ways, chosen = self._ways, self._way()
        ways.clear_options()
        if self._detail is not None and (undo := self._detail.task.undo) is not None:
            ways.add_option(
                Option("begin from scratch as a new task" if undo.done else "go on undoing", id=_KEEP)
            )
            ways.highlighted = 0
            self.field_keys = "y does it · enter goes on · esc leaves"
            self._draw_keys()
            return
        ways.add_option(Option("keep every finished step and go on", id=_KEEP))
        for step in self._steps or ():
            text = Text(f"again from step {fmt.printable(step.name)}{self._without(step)}")
            ways.add_option(Option(text, id=_STEP + step.name))
        for number, name in enumerate(self._finished(), start=1):
            digit = f"  ({number})" if number < 10 else ""
            ways.add_option(Option(Text(f"again from step {fmt.printable(name)}{digit}"), id=_STEP + name))
        ways.add_option(Option("from scratch: drop every finished step", id=_SCRATCH))
        ids = [option.id for option in ways.options]
        ways.highlighted = ids.index(chosen) if chosen in ids else 0

    def on_key(self, event: Key) -> None:
        """Begin again from the step with this digit."""
        typing = isinstance(self.focused, Input)
        if self.selection is None and not typing and event.key in _DIGITS:
            event.stop()
            name = dict(enumerate(self._finished(), start=1)).get(int(event.key))
            if name is not None:
                self._ways.highlighted = self._ways.get_option_index(_STEP + name)
                self.action_yes()

    def _without(self, step: StepCount) -> str:
        """How many tasks cannot begin again from a step."""
        asked = min(len(self.targets), _ASKED)
        without = asked - step.tasks
        if self._partial:
            return f" (at least {fmt.number(step.tasks)} got that far)"
        if without and asked < len(self.targets):
            return f" ({fmt.number(step.tasks)} of the first {fmt.number(asked)} got that far)"
        return f" ({fmt.number(without)} never got that far: refused)" if without else ""

    def _finished(self) -> list[str]:
        """The steps from which the task can begin again."""
        if self._detail is None or self._detail.task.undo is not None:
            return []
        return [step.name for step in self._detail.checkpoints if step.is_step]

    def _way(self) -> str:
        place = self._ways.highlighted
        return (self._ways.get_option_at_index(place).id if place is not None else None) or _KEEP

    def draw_fields(self) -> None:
        if self._detail is None:
            self._forecast.update("Reading its steps …")
            return
        if self._detail.task.undo is not None:
            self._forecast.update(Text(f"It {after_requeue(self._detail.task.undo)}."))
            return
        way, steps = self._way(), tuple(step for step in self._detail.checkpoints if step.is_step)
        if way != _KEEP:
            first = 0 if way == _SCRATCH else self._finished().index(way.removeprefix(_STEP))
            repeated, steps = steps[first:], steps[:first]
        else:
            repeated = self._last_failures(steps)
        kept = [step.name for step in steps if step not in repeated]
        following = next((name for name in self._detail.steps if name not in kept), None)
        if following is None and repeated:
            following = repeated[0].name
        text = f"kept: {', '.join(map(fmt.printable, kept))}" if kept else "no step is kept"
        self._forecast.update(Text(f"{text}; next: {fmt.printable(following)}" if following else text))

    def _last_failures(self, steps: Sequence[CheckpointRow]) -> tuple[CheckpointRow, ...]:
        """The steps that the task has failed in. A failure that was followed by a success is kept: the function has handled it."""
        assert self._detail is not None
        if not self._detail.task.undoes:
            return ()
        successes = [
            place for place, step in enumerate(steps) if step.kind not in (*DROPPED_BY_REQUEUE, *NEUTRAL)
        ]
        last, named = max(successes, default=-1), failed_step(self._detail)
        return tuple(
            step
            for place, step in enumerate(steps)
            if step.kind in DROPPED_BY_REQUEUE and (place > last or step.name == named)
        )

    def complete(self, request: ActionRequest) -> ActionRequest:
        way = self._way()
        step = way.removeprefix(_STEP) if way.startswith(_STEP) else None
        target = (
            request.target if self._detail is None else replace(request.target, undo=self._detail.task.undo)
        )
        return replace(request, target=target, keep_checkpoints=way != _SCRATCH, from_step=step)


class _CancelDialog(ActionDialog):
    """Says what stays done, and asks whether a task that can undo its steps does so first, and whether its children go on."""

    field_keys = "r reason · y does it · n or esc leaves"

    _undoes = False
    _finished: tuple[str, ...] = ()
    """The steps that the task has finished."""
    _key = ""
    """Its idempotency key."""
    _live = 0
    """How many of its descendants have not ended."""

    def fields(self) -> Sequence[Widget]:
        if self.selection is not None:
            return ()
        self._ways = OptionList(
            "undo what it has done first",
            "cancel at once, and undo nothing",
            id="ways",
            compact=True,
            markup=False,
        )
        self._ways.highlighted = 0
        self._ways.display = False
        self._family = OptionList(
            "cancel its children too", "let its children go on", id="family", compact=True, markup=False
        )
        self._family.highlighted = 0
        self._family.display = False
        return self._ways, self._family

    def field_wants(self, want: Want) -> Want:
        return want if self.selection is not None else replace(want, task_id=self.targets[0].task_id)

    def fill_in(self, snapshot: Snapshot) -> None:
        if self.selection is None and snapshot.task and snapshot.task.task.task_id == self.targets[0].task_id:
            family = snapshot.task.family
            self._live = family.live if family else 0
            self._family.display |= self._live > 0
            task = snapshot.task.task
            self._key = task.idempotency_key or ""
            self.targets[0] = replace(self.targets[0], worker_gone=snapshot.task.worker_gone)
            self._finished = tuple(
                fmt.printable(step.name)
                for step in snapshot.task.checkpoints
                if step.is_step and not step.failed
            )
            begun = task.state == State.RUNNING or bool(self._finished)
            if task.undoes and begun and not self._undoes:
                self._undoes = self._ways.display = True
                if self.focused is self._no:
                    self._ways.focus()

    def facts(self) -> list[Cell]:
        found = super().facts()
        if self._key:
            found[0] = (*found[0], (f"  key {fmt.printable(self._key)}", "bright_black"))
        if self._finished:
            more = len(self._finished) - _STEPS_NAMED
            names = ", ".join(self._finished[:_STEPS_NAMED]) + (f" and {more} more" if more > 0 else "")
            stays = (
                "It runs once more to undo what it can." if self._undoes else "What is finished stays done."
            )
            found.append((("finished: ", "bright_black"), (names, "bold"), (f". {stays}", "yellow")))
        if self._live:
            found.append(
                cell(
                    f"Its family has {fmt.plural(self._live, 'live task')}; tab goes to that choice.",
                    "yellow",
                )
            )
        return found

    def complete(self, request: ActionRequest) -> ActionRequest:
        if self.selection is not None:
            return request
        return replace(request, undo=self._ways.highlighted != 1, children=self._family.highlighted != 1)


class _ExtendDialog(ActionDialog):
    """Asks for how many seconds more. Extending harms nobody, so Enter does it."""

    field_keys = "enter extends · tab moves · esc leaves"

    def fields(self) -> Sequence[Widget]:
        self._line = Entry(_DEFAULT_SECS, id="seconds", compact=True)
        label = "Seconds more" if self.selection is None else "Seconds more for each"
        return Paragraph(label, classes="label"), self._line, self.error

    def first_field(self) -> Widget:
        return self._line

    def _seconds(self) -> float | None:
        try:
            seconds = parse_duration(self._line.value, bare_seconds=True, short=True)
        except ValueError:
            return None
        return seconds if 0 < seconds <= _MOST_SECS else None

    def fault(self) -> Cell:
        if self._seconds() is not None:
            return EMPTY
        return cell("✗ seconds, or a duration such as 1h 30m: above 0, at most a week", "red")

    def go_to_fault(self) -> None:
        self._line.focus()

    def complete(self, request: ActionRequest) -> ActionRequest:
        """Added to what is left of the lease: an operator who sees 90 s left and adds 60 means 150."""
        begin = max(request.target.expires_at or self.now, self.now)
        return replace(request, until=begin + timedelta(seconds=self._seconds() or 0.0))

    @property
    def worth_keeping(self) -> bool:
        return bool(self._reason.value.strip()) or self._line.value != _DEFAULT_SECS


class _CleanupDialog(ActionDialog):
    """Asks for how long ended tasks are kept, and for the number of tasks that would go."""

    _before: datetime | None = None
    """Tasks that ended before this time go: what is counted is what is removed."""
    _removable: Removable | None = None
    _wrong = ""

    def fields(self) -> Sequence[Widget]:
        self._age = Entry(_DEFAULT_AGE, id="age", compact=True)
        self._counts = Paragraph(id="removable")
        label = Paragraph("Remove tasks that ended longer ago than", classes="label")
        return label, self._age, self.error, self._counts

    def begin_fields(self) -> None:
        self._set_age()

    @on(Input.Changed, "#age")
    def _set_age(self) -> None:
        self._before, self._removable, self._wrong = None, None, ""
        try:
            age = timedelta(seconds=parse_duration(self._age.value.strip(), bare_seconds=False))
            self._before = self.now - age
        except (ValueError, OverflowError) as error:
            self._wrong = fmt.printable(str(error))
        self.redraw()
        self.post_message(self.WantChanged())

    def field_wants(self, want: Want) -> Want:
        return replace(want, removable=self._before)

    def fill_in(self, snapshot: Snapshot) -> None:
        if snapshot.removable is not None and snapshot.removable.before == self._before:
            self._removable = snapshot.removable

    def fault(self) -> Cell:
        return cell(f"✗ {self._wrong}", "red") if self._wrong else EMPTY

    def go_to_fault(self) -> None:
        self._age.focus()

    @property
    def ready(self) -> bool:
        return self._removable is not None

    @property
    def number(self) -> int | None:
        removable = self._removable
        return removable.tasks if removable and (removable.tasks or removable.events) else None

    def complete(self, request: ActionRequest) -> ActionRequest:
        """Up to the time for which the tasks were counted."""
        return replace(request, before=self._before)

    def draw_fields(self) -> None:
        self._counts.update(lines(self._removable_lines()))

    def _removable_lines(self) -> list[Cell]:
        found = self._removable
        if found is None:
            return [] if self._wrong else [cell("Counting what would go …", "bright_black")]
        before = fmt.date_and_time(found.before)
        if self.number is None:
            return [cell(f"Nothing to remove: nothing ended before {before}.")]
        tasks = fmt.plural(found.tasks, "task") + " or more" * found.capped
        return [
            ((tasks, "bold yellow"), (f" that ended before {before} would go:", "")),
            cell(
                f"{fmt.number(found.completed)} completed, {fmt.number(found.failed)} failed, "
                f"{fmt.number(found.cancelled)} cancelled; and {fmt.plural(found.events, 'event')} that nobody needs",
                "red" if found.failed else "",
            ),
            cell(
                f"State is never touched. It cannot be undone. Type {fmt.number(found.tasks)} to remove them."
            ),
        ]


_DIALOGS: Final[dict[str, type[ActionDialog]]] = {
    "emit": EmitDialog,
    "answer": AnswerDialog,
    "cancel": _CancelDialog,
    "extend": _ExtendDialog,
    "requeue": _RequeueDialog,
    "set": EditDialog,
    "delete": DeleteDialog,
    "cleanup": _CleanupDialog,
}
"""By action. An action that is not here has nothing to choose."""


def dialog_for(action: Action, subject: Target | Selection, **options: Any) -> ActionDialog:
    """The dialog of an action; the arguments are those of `ActionDialog`."""
    return _DIALOGS.get(action.name, ActionDialog)(action, subject, **options)
