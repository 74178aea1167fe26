"""Answer a question that a task asks: the question, its details, and a form made from what can be answered."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from itertools import pairwise
from typing import Any, ClassVar, Final, cast

from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Horizontal, Vertical, VerticalScroll
from textual.content import Content
from textual.widget import Widget
from textual.widgets import Input, OptionList
from textual.widgets.option_list import Option

from dura.actions.events import Answer
from dura.errors import InvalidValue
from dura.forms import check_answer, describe, fit_answer, read_answer, shown_answer, shown_choices
from dura.presentation.cells import EMPTY, FAINT, Cell, cell
from dura.presentation.lists.questions import heading
from dura.presentation.printing import lines, to_text
from dura.presentation.text import details, json_lines
from dura.text.display import prose_lines
from dura.text.shown_time import as_typed
from dura_tui import format as fmt
from dura_tui.actions.requests import Target
from dura_tui.dialogs.action import ActionDialog
from dura_tui.dialogs.dialog import Paragraph
from dura_tui.widgets.editor import JsonEditor
from dura_tui.widgets.entry import Entry

Form = Mapping[str, Any]

_JSON_WIDTH: Final = 62
"""Lists and objects that fit into it stay on one line."""

_BUTTON_CELLS: Final = 24


class AnswerDialog(ActionDialog):
    """Shows a question, and takes the answer. Enter leads from field to field, and the last line says what it does now."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("pagedown", "read_on(1)", show=False, priority=True),
        Binding("pageup", "read_on(-1)", show=False, priority=True),
    ]

    _value: Any = None
    """The answer, as `fault` has read it."""

    def fields(self) -> Sequence[Widget]:
        [target] = self.targets
        assert target.question is not None, "the action applies to questions only"
        self._question, self._asked = target.question, Paragraph(id="asked")
        form = json.loads(self._question.form)
        self._answer = _answer_for(form)
        self.heading = f"Answer {target.title}"
        text = lines([cell(line, "bold yellow") for line in prose_lines(self._question.text)])
        self._text = VerticalScroll(Paragraph(text, classes="fact"), id="question", can_focus=False)
        parts: list[Widget] = [self._text, self._asked]
        if told := details(self._question):
            shown = lines([cell(line) for line in json_lines(told, _JSON_WIDTH)])
            parts.append(VerticalScroll(Paragraph(shown), id="details"))
        if isinstance(self._answer, _Line | _Json):
            self._wanted = fmt.printable(f"Answer: {describe(form)}")
            self._label = Paragraph(self._wanted, classes="label", markup=False)
            parts.append(self._label)
        return *parts, self._answer, self.error

    def first_field(self) -> Widget:
        return self._answer.first()

    def facts(self) -> list[Cell]:
        """The task is in the heading, to leave room for the details."""
        return []

    def draw_fields(self) -> None:
        self._asked.update(to_text(heading(self._question, self.now)))
        if isinstance(self._answer, _Line):
            self._label.update("; ".join(filter(None, (self._wanted, self._answer.reading()))))
        if isinstance(self._answer, _Choices):
            # While a button has the focus, the list hardly shows which answer is chosen.
            self._yes.label = Content(f"Answer {fmt.clip(self._answer.chosen, _BUTTON_CELLS)}".strip())

    def fault(self) -> Cell:
        self._value, fault = self._answer.read()
        return fault

    def go_to_fault(self) -> None:
        self._answer.go_to_fault()

    def request(self, target: Target) -> Answer:
        question = self._question
        return Answer(
            target=target, value=self._value, step=question.step_name, seen_event=question.event_name
        )

    # --- the keys -----------------------------------------------------------------------------------------------------

    def on_mount(self) -> None:
        self.watch(self._text, "show_vertical_scrollbar", self._draw_keys, init=False)

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:  # noqa: ARG002
        """`y` is for the buttons: in a list of choices it may be the first letter of a word."""
        if action == "read_on":
            return self._text.show_vertical_scrollbar and not isinstance(self.focused, VerticalScroll)
        return action != "yes" or self.focused in (self._no, self._yes)

    def action_read_on(self, pages: int) -> None:
        """Scroll a long question."""
        self._text.scroll_relative(y=pages * max(self._text.size.height - 1, 1), animate=False)

    @on(Input.Submitted)
    def _enter_in_line(self, event: Input.Submitted) -> None:
        event.stop()
        event.prevent_default()
        if (following := self._next_line()) is not None:
            following.focus()
        else:
            self.action_go_on()

    def _next_line(self) -> Widget | None:
        """The line of a form below that with the focus."""
        return _line_after(self._answer, self.focused)

    def _draw_keys(self) -> None:
        more = "PgDn reads on" if self.check_action("read_on", ()) else "tab moves"
        self.field_keys = " · ".join(filter(None, (self._keys_in_field(), more, "esc leaves")))
        super()._draw_keys()

    def _keys_in_field(self) -> str:
        focused = self.focused
        if isinstance(focused, VerticalScroll):
            return "↓ ↑ scroll"
        if isinstance(focused, _Json) and not focused.is_json:
            return "enter begins a line"
        if self._next_line() is not None:
            return "enter next field"
        if not self.fault():
            return "enter goes on"
        if isinstance(focused, _Choices):
            return focused.KEYS
        at_fault = self._answer.faulty() if isinstance(self._answer, _Rows) else self._answer
        return "" if focused is at_fault else "enter goes to what is missing"


# --- what an answer is typed into -------------------------------------------------------------------------------------


def _answer_for(form: Form, noun: str = "answer") -> _Choices | _Line | _Rows | _Json:
    """The widget that takes the answer, or what `noun` names.

    Each can `read` it, focus its `first` field, and say what is wrong. There are four: a list of choices, a line for each field, a single
    line, and an editor for JSON.
    """
    one = f"an {noun}" if noun[0] in "aeiou" else f"a {noun}"
    if form.get("type") == "boolean":
        return _YesOrNo({"yes": True, "no": False}, "Press y or n.")
    if form.get("enum"):
        return _Choices(shown_choices(form), f"Choose {one}.")
    if form.get("type") == "object" and form.get("properties"):
        return _Rows(form)
    is_json = not form.keys() & {"type", "anyOf", "oneOf", "const"} or {"object", "array"} & _types(form)
    return _Json(form) if is_json else _Line(form, f"the {noun}", f"Type {one}.")


def _line_after(answer: Widget, line: Widget | None) -> Widget | None:
    """The line of a form below this one."""
    return dict(pairwise(answer.query(_Line))).get(cast("_Line", line))


def _types(form: Form) -> set[str]:
    """All types that a form or its alternatives name."""
    named = form.get("type", [])
    parts = [*form.get("anyOf", ()), *form.get("oneOf", ())]
    return {named} if isinstance(named, str) else {*named, *(each for part in parts for each in _types(part))}


class _Choices(OptionList):
    """One of several answers. None is chosen at first, so that Enter alone answers nothing."""

    KEYS: ClassVar[str] = "↓ ↑ choose"

    def __init__(self, choices: Mapping[str, Any], how: str) -> None:
        """`how` is what to say as long as none is chosen."""
        super().__init__(
            *(Option(fmt.printable(name)) for name in choices), id="answers", compact=True, markup=False
        )
        self._names, self._values = list(choices), list(choices.values())
        self._how = how
        self.highlighted = None

    @property
    def chosen(self) -> str:
        """What is chosen, as it is shown; empty at first."""
        return "" if self.highlighted is None else fmt.printable(self._names[self.highlighted])

    def read(self) -> tuple[Any, Cell]:
        if self.highlighted is None:
            return None, cell(self._how, FAINT)
        return self._values[self.highlighted], EMPTY

    def first(self) -> Widget:
        return self

    def go_to_fault(self) -> None:
        self.focus()


class _YesOrNo(_Choices):
    KEYS: ClassVar[str] = "y or n chooses"
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("y", "choose(0)", show=False),
        Binding("n", "choose(1)", show=False),
    ]

    def action_choose(self, place: int) -> None:
        """Choose by the first letter. The focus stays here, so that a second `y` does not confirm the first."""
        self.highlighted = place


class _Line(Entry):
    """An answer on one line."""

    def __init__(self, form: Form, what: str, how: str = "") -> None:
        super().__init__(compact=True)
        self._form, self._what, self._how = form, what, how

    def read(self) -> tuple[Any, Cell]:
        if not self.value:
            return None, cell(self._how or f"Type {self._what}.", FAINT)
        try:
            return _with_zone(read_answer(self._form, self.value), self.value), EMPTY
        except ValueError as error:
            said = str(error).replace("the answer", self._what, 1)
            return None, cell(f"✗ {fmt.printable(said)}", "red")

    def reading(self) -> str:
        """How the line was read, if that is not what it says."""
        value, fault = self.read()
        shown = self.value if fault else shown_answer(self._form, value)
        return (
            "" if shown.strip().lower() == self.value.strip().lower() else f"read as {fmt.printable(shown)}"
        )

    def first(self) -> Widget:
        return self

    def go_to_fault(self) -> None:
        self.focus()


def _with_zone(value: Any, typed: str) -> Any:
    """A time that was typed without a zone is in the one that is shown, unless it is spelled exactly as it is stored."""
    if isinstance(value, str) and value not in typed and re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:.]+", value):
        return as_typed(datetime.fromisoformat(value)).isoformat()
    return value


class _Json(JsonEditor):
    """An answer of any shape."""

    def __init__(self, form: Form) -> None:
        super().__init__(id="payload")
        self._form = form

    def read(self) -> tuple[Any, Cell]:
        value, fault = super().read()
        if not fault:
            try:
                value = fit_answer(self._form, value)
            except InvalidValue as error:
                return None, cell(f"✗ {fmt.printable(str(error))}", "red")
        return value, fault

    def first(self) -> Widget:
        return self


class _Rows(Vertical):
    """A line for each field of an object. One that is left empty has its default."""

    def __init__(self, form: Form) -> None:
        super().__init__(id="rows")
        self._form = form
        needed, definitions = form.get("required", ()), form.get("$defs", {})
        self._rows = [
            _Row(name, {**field, "$defs": definitions}, needed=name in needed)
            for name, field in form["properties"].items()
        ]

    def compose(self) -> ComposeResult:
        yield from self._rows

    def read(self) -> tuple[Any, Cell]:
        found, faults = {}, []
        for row in self._rows:
            value, fault = row.read()
            if fault:
                faults.append(fault)
            elif row.line.value:
                found[row.title] = value
        if not faults:
            try:
                check_answer(self._form, found)
            except InvalidValue as error:
                faults.append(cell(f"✗ {fmt.printable(str(error))}", "red"))
        # A wrong value is reported before a missing one.
        return found, next(
            (fault for fault in faults if fault[0][1] == "red"), faults[0] if faults else EMPTY
        )

    def first(self) -> Widget:
        return self._rows[0].line

    def go_to_fault(self) -> None:
        self.faulty().focus()

    def faulty(self) -> Widget:
        """The first line that is missing or wrong."""
        return next((row for row in self._rows if row.read()[1]), self._rows[0]).line


class _Row(Horizontal):
    """The name of a field, its value, and what that must be."""

    def __init__(self, name: str, form: Form, *, needed: bool) -> None:
        super().__init__(classes="row")
        self.title = name
        self.line = _Line(form, name)
        self._needed = needed
        self._wanted = fmt.printable(describe(form))
        if "default" in form:
            self.line.placeholder = fmt.printable(shown_answer(form, form["default"]))
        self._hint = Paragraph(classes="hint")

    def compose(self) -> ComposeResult:
        yield Paragraph(fmt.printable(self.title), classes="name", markup=False)
        yield self.line
        yield self._hint

    def read(self) -> tuple[Any, Cell]:
        """The value, and a message if it is missing or does not fit, which the hint beside it shows too."""
        value, fault = self.line.read()
        if not self.line.value:
            fault = cell(f"{fmt.printable(self.title)} is needed.", FAINT) if self._needed else EMPTY
            self._hint.update(to_text(cell(self._wanted + ("" if self._needed else ", optional"), FAINT)))
        else:
            self._hint.update(
                to_text(
                    cell(f"✗ {self._wanted}", "red")
                    if fault
                    else cell(f"✓ {self.line.reading() or self._wanted}", FAINT)
                )
            )
        return value, fault
