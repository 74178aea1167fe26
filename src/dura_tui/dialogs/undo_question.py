"""The dialog that answers one task or many that ask before undo."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from textual.content import Content
from textual.widget import Widget
from textual.widgets import OptionList

from dura.actions.events import Answer
from dura.presentation.cells import Cell, cell
from dura.reserved import UNDO_QUESTION
from dura_tui.actions.requests import Target
from dura_tui.dialogs.action import ActionDialog

_ANSWERS: Final = {
    "again": ("Resume", "resume, and keep the finished steps"),
    "fail": ("Undo", "run the undo steps, then fail"),
}
"""For each answer, the label of the button and what the answer does."""


class UndoQuestionDialog(ActionDialog):
    """Offers both answers. It begins on `again`, which undoes nothing and repeats no finished step."""

    field_keys = "y does it · ↓ ↑ choose · r reason · esc leaves"

    def fields(self) -> Sequence[Widget]:
        self.heading = "Resume or undo?"
        choices = (f"{answer}: {effect}" for answer, (_, effect) in _ANSWERS.items())
        self._ways = OptionList(*choices, id="ways", compact=True, markup=False)
        self._ways.highlighted = 0
        return (self._ways,)

    def first_field(self) -> Widget:
        return self._ways

    @property
    def _answer(self) -> str:
        return list(_ANSWERS)[self._ways.highlighted or 0]

    def facts(self) -> list[Cell]:
        which = "The task has" if self.selection is None else "These tasks have"
        return [*super().facts(), cell(f"{which} failed by accident, and nothing was undone.")]

    def draw_fields(self) -> None:
        self._yes.label = Content(_ANSWERS[self._answer][0])

    def request(self, target: Target) -> Answer:
        return Answer(target=target, value=self._answer, step=UNDO_QUESTION, seen_event=target.undo_question)
