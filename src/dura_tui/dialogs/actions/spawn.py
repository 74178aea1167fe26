"""The dialogs that spawn a task, either from a form for its parameters or as a copy of another task."""

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from rich.cells import cell_len
from rich.text import Text
from textual import on
from textual.containers import Horizontal, Vertical
from textual.widget import Widget
from textual.widgets import Input

from dura.actions.parameters import read_parameters, with_hints
from dura.actions.spawn_actions import RerunFromStep, Spawn, SpawnOptions, nearest_names, task_arguments
from dura.base.text.display import printable
from dura.monitor.format.cells import EMPTY, FAINT, cell
from dura.monitor.format.print_tables import to_text
from dura.records import RegisteredTask, Snapshot, Want
from dura.redaction import MARK
from dura.values.json_schema import describe
from dura.values.json_text import InvalidJson, laid_out
from dura_tui.actions.selection import Target
from dura_tui.dialogs.actions.confirm import ActionDialog
from dura_tui.dialogs.actions.fields import Fault, Json, Rows
from dura_tui.dialogs.dialog import Menu, Paragraph, put
from dura_tui.widgets.inputs import Entry

_MAX_PARAMS_CHARS: Final = 20_000
"""Maximum length of a task's parameters, in characters, that the editor shows."""

_UNREGISTERED: Final = ("not registered by any worker", "yellow")

_OPTIONS: Final = {
    "properties": {
        "key": {"type": "string"},
        "queue": {"type": "string"},
        "priority": {"type": "integer"},
        "delay": {"type": "number", "format": "seconds"},
    }
}


class _NewTaskDialog(ActionDialog):
    """The base of the dialogs that spawn a task. The key, queue, priority and delay appear when Tab leads to them."""

    _known: dict[str, RegisteredTask] | None = None
    """The registered tasks; None until they are read."""

    def option_fields(self) -> Widget:
        self._options = Rows.of_form(_OPTIONS, optional="")
        self._below = Vertical(Paragraph("Options", classes="label"), self._options, classes="row")
        self._below.display = False
        return self._below

    def show_defaults(self, queue: str, priority: int) -> None:
        for row, default in zip(self._options.rows, ("", queue, str(priority), ""), strict=True):
            row.line.placeholder = printable(default)
        self._options.on_mount()

    def field_wants(self, want: Want) -> Want:
        return replace(super().field_wants(want), registered=True) if self._known is None else want

    def spawn_options(self) -> SpawnOptions:
        options = SpawnOptions(**self._options.parsed())
        options.arguments()
        return options

    def action_tab(self, step: int) -> None:
        self._below.display = self.ready
        super().action_tab(step)

    def hints(self) -> list[str]:
        is_hidden = self.ready and not self._below.display
        return ["tab options" if is_hidden and key == "tab next field" else key for key in super().hints()]


class SpawnDialog(_NewTaskDialog):
    """Asks for a task's name, then for its parameters."""

    field_keys = "↑↓ move"
    _chosen_name: str | None = None
    """The name of the task to spawn, or None while the user is still typing it."""

    def fields(self) -> Sequence[Widget]:
        self._name_line = Entry(placeholder="type to search", id="name", compact=True, select_on_focus=False)
        self._names = Menu(id="choices")
        self._names.can_focus = False
        self._offered: list[str] = []
        self._about = Paragraph()
        self._forms: dict[str | None, Rows | Json | None] = {}
        """The parameter widgets by form. They are kept, so that input survives while the user tries another name."""
        self._params = Vertical(classes="row")
        name = Horizontal(Paragraph("Task", classes="name"), self._name_line, classes="row")
        return name, self._names, self._about, self._params, self.error, self.option_fields()

    @property
    def ready(self) -> bool:
        return self._chosen_name is not None

    def fill_in(self, snapshot: Snapshot) -> None:
        if self._known is None:
            self._known = {task.name: task for task in snapshot.registered}
            self._offer()

    @on(Input.Changed, "#name")
    def _offer(self) -> None:
        typed, known = self._name_line.value.strip(), self._known
        if known is None or self._name_line.value == self._chosen_name:
            return
        self._chosen_name, self._offered = None, nearest_names(typed, known)
        # A name that no pool knows is probably a mistake, so Enter alone does not choose it.
        is_safe = bool(self._offered) or not known
        if typed and typed not in known:
            self._offered.append(typed)
        self._list_names(0 if self._offered and is_safe else None)

    def refit(self) -> None:
        self._list_names(self._names.highlighted)
        super().refit()

    def _list_names(self, highlighted: int | None) -> None:
        known, shown = self._known or {}, self.fit_names(map(printable, self._offered), beside=1)
        self._names.clear_options()
        for name in self._offered:
            about = (printable(known[name].about), FAINT) if name in known else _UNREGISTERED
            line = Text.assemble(shown[printable(name)], "  ", about)
            self.make_room(cell_len(line.plain.rstrip()) + 1)
            self._names.add_option(line)
        self._names.highlighted = highlighted

    @property
    def _registered(self) -> RegisteredTask | None:
        return (self._known or {}).get(self._chosen_name or "")

    @property
    def _form(self) -> Rows | Json | None:
        """The fields for the chosen task's parameters; None if it has none."""
        return self._forms.get(self._registered.form if self._registered else None)

    async def _choose(self, name: str) -> None:
        self._chosen_name = self._name_line.value = name
        task = self._registered
        form = task.form if task else None
        if form not in self._forms:
            fields = self._forms[form] = _fields_for(form)
            if fields is not None:
                await self._params.mount(Vertical(fields, classes="row"))
        self.show_defaults(*((task.queue, task.priority) if task else ("default", 0)))
        self.redraw()
        self.focus_first(self._form) if self._form else self.action_go_on()

    def draw_fields(self) -> None:
        is_chosen, task = self._chosen_name is not None, self._registered
        self._names.display = not is_chosen and bool(self._offered)
        self._params.display = is_chosen
        has_options = any(row.line.value for row in self._options.rows)
        self._below.display = is_chosen and (self._below.display or has_options)
        for fields in self._forms.values():
            if fields is not None:
                fields.display = fields is self._form
        about = EMPTY
        if is_chosen and (task is None or task.form is None):
            about = cell(
                "Parameters, as JSON. They are not checked, because no worker has registered them.", "yellow"
            )
        elif task is not None and task.about:
            about = cell(printable(task.about), FAINT)
        put(self._about, to_text(about))

    def options(self) -> dict[str, Any]:
        if self._chosen_name is None:
            if self._offered and self._names.highlighted is None:
                raise Fault("No worker knows this task. Press ↓ and enter to use it anyway.", None, "yellow")
            raise Fault("Choose a task." if self._offered else "Type the name of a task.", None, FAINT)
        options = self.spawn_options()
        params = {} if self._form is None else self._form.parsed()
        return {"tasks": [task_arguments(self._chosen_name, params, options, self._registered)]}

    def go_to_fault(self, field: Widget | None) -> None:
        if self._chosen_name is not None:
            super().go_to_fault(field)
        elif self._names.highlighted is not None:
            self.call_next(self._choose, self._offered[self._names.highlighted])

    def action_choose(self, step: int) -> None:
        """Move in the list of names, or to another field."""
        if self._chosen_name is None:
            self._names.action_cursor_down() if step > 0 else self._names.action_cursor_up()
        else:
            self.action_tab(step)

    def request(self, target: Target) -> Spawn:  # noqa: ARG002
        return Spawn(target=Target(name=self._chosen_name or "", registered=self._registered), **self.given)


def _fields_for(form: str | None) -> Rows | Json | None:
    if form is None:
        editor = Json({})
        editor.load_text("{}")
        editor.select_all()
        return editor
    fields = with_hints(json.loads(form))
    return Rows.of_form(fields) if fields.get("properties") else None


class RerunDialog(_NewTaskDialog):
    """Spawns a copy of a task, with parameters edited as JSON. Redacted values keep their stored value."""

    field_keys = "↓ next value"
    _is_too_long = False

    def fields(self) -> Sequence[Widget]:
        self._label = Paragraph("Reading its parameters …", classes="label", markup=False)
        self._editor = Json(id="params")
        self._editor.read_only = True
        return self._label, self._editor, self.error, self.option_fields()

    @property
    def ready(self) -> bool:
        return self._known is not None

    @property
    def _form(self) -> str | None:
        registered = self.targets[0].registered
        return registered.form if registered else None

    def fill_in(self, snapshot: Snapshot) -> None:
        detail = snapshot.task
        if self.ready:
            return
        if detail is None or detail.task.task_id != self.targets[0].task_id:
            self._label.update("The task is no longer in the store.")
            return
        self._known = {task.name: task for task in snapshot.registered}
        self.targets[0] = replace(self.targets[0], registered=self._known.get(detail.task.name))
        params = detail.params or "null"
        self._is_too_long, self._editor.read_only = len(params) > _MAX_PARAMS_CHARS, False
        self._editor.put("{}" if self._is_too_long else laid_out(params))
        self.show_defaults(detail.task.queue, detail.task.priority)
        label = "Parameters" + (f"; {MARK} keeps the stored value" if MARK in params else "")
        if self._is_too_long:
            label = "The parameters are too long to show. Enter only those to change"
        if (form := json.loads(self._form or "{}")).get("properties"):
            label += f": {self.fit_text(printable(describe(form)), rows=2)}"
        self._label.update(label)

    def options(self) -> dict[str, Any]:
        if not self.ready:
            return {}
        try:
            params = read_parameters(self._form, self._editor.text)
        except InvalidJson as error:
            raise Fault(f"not JSON: {error}" if error.malformed else str(error), self._editor) from error
        if self._is_too_long and not isinstance(params, dict):
            raise Fault("enter a JSON object with the parameters to change", self._editor)
        given = {"changes" if self._is_too_long else "params": params}
        return {**given, "form": self._form, "options": self.spawn_options()}


class RerunFromStepDialog(ActionDialog):
    """Confirms the rerun of a completed task from the step that is selected on its page."""

    def request(self, target: Target) -> RerunFromStep:
        return RerunFromStep(target=target, step=target.from_step or "")
