"""The dialogs that answer a question of `ctx.ask`, and the question whether to resume or undo."""

import json
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, ClassVar, Final, cast

from rich.cells import cell_len
from rich.segment import Segment
from rich.style import Style
from textual.binding import Binding, BindingType
from textual.containers import VerticalScroll
from textual.events import Key
from textual.strip import Strip
from textual.widget import Widget

from dura.actions.event_actions import Answer
from dura.base.reserved_names import UNDO_QUESTION
from dura.base.text.display import printable, prose_lines
from dura.monitor.format.cells import FAINT, Cell, cell, plain
from dura.monitor.format.format_values import details, json_lines
from dura.monitor.format.print_tables import lines, to_text
from dura.monitor.lists.tasks.events_and_approvals import heading
from dura.records import Snapshot, TaskDetail, Want
from dura.records.constants import MAX_DETAIL_WAITS
from dura.values import json_text
from dura.values.json_schema import describe
from dura_tui.actions.selection import Target
from dura_tui.app_protocol import dura_app
from dura_tui.dialogs.actions.confirm import ActionDialog
from dura_tui.dialogs.actions.fields import Choices, Json, Line, YesOrNo, field_for
from dura_tui.dialogs.dialog import Paragraph
from dura_tui.terminal.typeahead import Typeahead

_JSON_WIDTH: Final = 62
"""Maximum width, in terminal cells, up to which a JSON list or object is shown on one line."""

_MAX_INDENT_CELLS: Final = 20
"""Maximum width to which the names of details are padded, so that their values line up."""

_MAX_LINE_ROWS: Final = 3
"""Maximum number of rows to which one line of the question whether to undo is wrapped."""


class AnswerDialog(ActionDialog):
    """Shows a task's question, in the top border if it fits there, and reads the answer."""

    BINDINGS: ClassVar[list[BindingType]] = [Binding("n", "no", show=False)]

    def fields(self) -> Sequence[Widget]:
        [target] = self.targets
        assert target.question is not None, "the action applies to questions only"
        self._question, self._asked = target.question, Paragraph(id="asked")
        form = json.loads(self._question.form)
        self._answer = _Answers() if form.get("type") == "boolean" else field_for(form, "answer")
        text = lines([cell(line, "bold yellow") for line in prose_lines(self._question.text)])
        self._text = VerticalScroll(Paragraph(text, classes="fact"), id="question", can_focus=False)
        self._text.display = False
        self._wanted = printable(f"Answer: {describe(form)}")
        self._label = Paragraph(self._wanted, classes="label", markup=False)
        self._label.display = isinstance(self._answer, Line | Json)
        parts: list[Widget] = [self._text, self._asked]
        if told := details(self._question):
            parts.append(VerticalScroll(Paragraph(lines(_detail_lines(told))), id="details"))
        return (
            *parts,
            self._label,
            self._answer,
            *([] if isinstance(self._answer, _Answers) else [self.error]),
        )

    def take_task(self, detail: TaskDetail) -> None:
        """Object if the question was closed. Only `MAX_DETAIL_WAITS` waits are read, so a full list tells nothing."""
        asked = {wait.question.event_name for wait in detail.waits if wait.question}
        is_closed = self._question.event_name not in asked and len(detail.waits) < MAX_DETAIL_WAITS
        self.objection = "this question is no longer open" if is_closed else ""

    def options(self) -> dict[str, Any]:
        question = self._question
        return {"value": self._answer.parsed(), "step": question.step_name, "seen_event": question.event_name}

    def planned(self, target: Target) -> None:
        """Show no plan, even if the answer to the task's own question happens to be `again`."""

    @property
    def worth_keeping(self) -> bool:
        return not isinstance(self._answer, _Answers) or self.reason is not None

    @property
    def scrolled(self) -> VerticalScroll:
        return self._text

    def draw_heading(self) -> None:
        first, *more = prose_lines(self._question.text) or [""]
        # Once the question is inside, it stays there, although the heading may then widen the dialog.
        self._text.display |= bool(more) or cell_len(first) > self.make_heading_room()
        if self._text.display:
            super().draw_heading()
        elif first != self.heading:
            self.show_heading(first)

    def draw_fields(self) -> None:
        asked = heading(self._question, self.now)
        if not self._text.display:
            beside = cell_len(f", {plain(asked)}")
            room = self.make_room(cell_len(str(self.label)) + beside)
            asked = (*cell(f"{self.cut_label(max(room - beside, room // 2))}, ", FAINT), *asked)
        self._asked.update(to_text(asked))
        if isinstance(self._answer, Line):
            self._label.update("; ".join(filter(None, (self._wanted, self._answer.reading()))))

    def prompt(self) -> str:
        """Name the chosen answer, since a list without the focus hardly shows it. Yes and no have their own prompt."""
        if isinstance(self._answer, _Answers):
            return ""
        if isinstance(self._answer, Choices):
            return self.fit_text(f"Press y to answer {self._answer.chosen}.")
        return super().prompt()

    def action_no(self) -> None:
        """Leave the dialog. But if "no" is chosen and its line was left, go back there, so that `n` answers."""
        if self.focused is None and isinstance(self._answer, _Answers) and self._answer.chosen == "no":
            self._answer.action_choose(1)
            self.set_focus(self._answer)
        else:
            self.action_leave()

    @property
    def verb(self) -> str:
        return f"answer {self._answer.chosen}" if isinstance(self._answer, _Answers) else "answer"

    def hints(self) -> list[str]:
        focused, answer = self.focused, self._answer
        if isinstance(answer, _Answers):
            answer.refresh()
            if focused is answer:
                return ["" if self.objection else "y yes · n no", "r reason", "esc back"]
        enter, *rest = super().hints()
        if isinstance(focused, Json) and not focused.is_json:
            enter = "enter new line"
        return [enter, "↓ ↑ scroll" if isinstance(focused, VerticalScroll) else "", *rest]


class UndoQuestionDialog(ActionDialog):
    """Offers the answers `again` (resume) and `fail` (undo). `again` is preselected, and its plan is shown."""

    _question = ""
    """The text of the question, if it concerns a step in doubt, or an undo step that is out of reach."""
    _doubting: frozenset[str] = frozenset()
    """Ids of the tasks whose irreversible step may or may not have run. Each must be answered separately."""

    def fields(self) -> Sequence[Widget]:
        self.heading_pattern = "Resume or undo {}?" if self.selection is None else "Resume or undo?"
        return ()

    def on_mount(self) -> None:
        self.offer(
            {
                "again: resume, and keep the finished steps": {"value": "again"},
                "fail: run the undo steps, then fail": {"value": "fail"},
            }
        )
        self.menu.display = True
        self.set_focus(self.menu)

    def wants(self, want: Want) -> Want:
        wanted = super().wants(want)
        return wanted if self.found else replace(wanted, open_failures=True)

    def show(self, snapshot: Snapshot, now: datetime) -> None:
        self._doubting = frozenset(task_id for group in snapshot.asking for task_id in group.task_ids)
        super().show(snapshot, now)

    def unfit(self, target: Target) -> str:
        if target.task_id in self._doubting:
            return "whose irreversible step might have run (answer separately)"
        return super().unfit(target)

    def take_task(self, detail: TaskDetail) -> None:
        asked = detail.undo_question
        if asked is not None and (asked.details not in (None, "null") or detail.task.ending is not None):
            self._question = asked.text

    def is_harmless(self) -> bool:
        return not (self.menu.highlighted or self._question)

    @property
    def verb(self) -> str:
        return "undo" if self.menu.highlighted else "resume"

    @property
    def says(self) -> str:
        return "Runs the undo steps of {}" if self.menu.highlighted else "Resumes {}"

    def facts(self) -> list[Cell]:
        if self._question:
            told = self._question.splitlines()
            del told[2:-1]  # A long error must leave room for the answers.
            first, *rest = (self.fit_text(printable(line), rows=_MAX_LINE_ROWS) for line in told)
            return [cell(first, "yellow"), *map(cell, rest)]
        if self.selection is not None:
            return super().facts()
        return [cell("The task failed unexpectedly. No undo step has run yet."), *super().facts()]

    def request(self, target: Target) -> Answer:
        return Answer(target=target, step=UNDO_QUESTION, seen_event=target.undo_question, **self.given)


def _detail_lines(told: str) -> list[Cell]:
    """Format a question's details: a JSON object as two columns of names and values, anything else as JSON."""
    parts = json_text.parts(told) if told.lstrip().startswith("{") else []
    if not parts:
        return [cell(line) for line in json_lines(told, _JSON_WIDTH)]
    names = [printable(part.name) for part in parts]
    width = min(max(map(cell_len, names)), _MAX_INDENT_CELLS) + 3
    found: list[Cell] = []
    for name, (_, value) in zip(names, parts, strict=True):
        text = json.loads(value) if value.startswith('"') else ""
        shown = prose_lines(text) if text.strip() else json_lines(value, _JSON_WIDTH - width)
        for place, line in enumerate(shown):
            label = "" if place else f"{name} "
            found.append(((label + " " * (width - cell_len(label)), FAINT), (line, "")))
    return found


class _Answers(YesOrNo):
    """A field that shows yes and no on one line. Pressing `y` or `n` twice submits that answer.

    A letter does not submit the answer if its key is held down, or if it is part of a longer text.
    """

    _typed = ""
    """The answer whose letter was pressed last."""

    def action_choose(self, place: int) -> None:
        super().action_choose(place)
        self._typed = self.chosen
        self.refresh()

    async def on_key(self, event: Key) -> None:
        """Submit the answer when its letter is pressed a second time.

        After a letter that has no binding, ignore the rest of the text. Otherwise the `nn` in a word such as
        `cannot` would answer no.
        """
        app = dura_app(self)
        if self._typed == self.chosen and event.key == self.chosen[:1]:
            event.stop()
            cast("AnswerDialog", self.screen).expect_commands(is_confirmed=True)
            if await cast("Typeahead", app).text_goes_on():
                app.burst.drop_rest_of_text()
            elif self.is_attached and self.screen.is_active:
                self.screen.call_later(cast("AnswerDialog", self.screen).action_yes)
        elif event.is_printable and event.key not in self.screen.active_bindings:
            app.burst.drop_rest_of_text()

    def render_line(self, y: int) -> Strip:  # noqa: ARG002
        plain, selected = self.rich_style, self.get_component_rich_style("option-list--option-highlighted")
        answers = [
            Segment(
                f"▸ {name} " if is_chosen else f"  {name} ",
                (selected if is_chosen else plain) + Style(meta={"option": place}),
            )
            for place, name in enumerate(self.names)
            for is_chosen in [place == self.highlighted]
        ]
        hint = self._hint()
        gap = " " * max(min(self.size.width - len(hint) - 13, 7), 1)
        yes, no = answers
        line = Strip(
            [yes, Segment("  ", plain), no, Segment(gap + hint, plain + Style(bold=bool(self.chosen)))]
        )
        return line.adjust_cell_length(self.size.width, plain)

    def _hint(self) -> str:
        if cast("AnswerDialog", self.screen).objection:
            return ""
        if not self.chosen:
            return self.missing if self.has_focus else ""
        if self.screen.focused is None:
            return "Press y to answer yes." if self.chosen == "yes" else "Press y, or n twice, to answer no."
        times = "again" if self._typed == self.chosen else "twice"
        return f"Press {self.chosen[0]} {times} to answer {self.chosen}." if self.has_focus else ""
