"""An editor for JSON that never sends the terminal anything that it would obey.

Characters that must not reach a terminal are replaced by their JSON escapes when they come in, by paste or from a template.
They can only be inside a string, where the escape means the same.

The arrows select one value after the other, and typing replaces it. Enter is for the dialog, unless the JSON goes on.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from textual.events import Key, Paste
from textual.message import Message
from textual.widgets import TextArea
from textual.widgets.text_area import Selection

from dura.presentation.cells import Cell, cell
from dura.text.display import printable_characters
from dura_tui import format as fmt
from dura_tui.actions.payload import YES_OR_NO, PayloadError, first_gap, parse_payload

_VALUE: Final = re.compile(r'\s*(?:"(?:[^"\\]|\\.)*": )?("(?:[^"\\]|\\.)*"|<[\w ]+>|[\w.+-]+),?')
"""A line of JSON with a value that is not an object or a list."""


class JsonEditor(TextArea):
    """A text area for a JSON value; Tab leaves it."""

    class Entered(Message):
        """Enter was pressed, and the text needs no new line."""

    DEFAULT_CSS = """
    JsonEditor { height: auto; max-height: 8; min-height: 3; }
    """

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(
            id=id, compact=True, highlight_cursor_line=False, soft_wrap=True, tab_behavior="focus",
        )  # fmt: skip

    def put(self, text: str) -> None:
        """Edit this text. Its first gap is selected, else its first value, so that typing replaces it."""
        self.load_text(harmless(text))
        if (gap := first_gap(self.text)) is not None:
            self._select(gap)
        elif not self._select_value():
            self.action_cursor_down()

    def action_cursor_down(self, select: bool = False) -> None:
        """Go down, and select the value there."""
        super().action_cursor_down(select)
        if not select:
            self._select_value()

    def action_cursor_up(self, select: bool = False) -> None:
        """Go up, and select the value there."""
        super().action_cursor_up(select)
        if not select:
            self._select_value()

    def _select_value(self) -> bool:
        """Select the value of the line with the cursor. Returns whether it has one."""
        row, _ = self.cursor_location
        found = _VALUE.fullmatch(self.document[row])
        if found is not None:
            self.selection = Selection((row, found.start(1)), (row, found.end(1)))
        return found is not None

    def on_key(self, event: Key) -> None:
        """Enter begins a new line only while the text is not JSON. In a gap for it, `t` is `true`, and `f` is `false`."""
        word = {"t": "true", "f": "false"}.get(event.key, "")
        if event.key == "enter" and not self.read_only and self.is_json:
            self.post_message(self.Entered())
        elif word and self.selected_text == YES_OR_NO:
            row, column = min(self.selection)
            self.replace(word, *self.selection)
            # Who types the whole word types over the rest of it.
            self.selection = Selection((row, column + 1), (row, column + len(word)))
        else:
            return
        event.stop()
        event.prevent_default()

    @property
    def is_json(self) -> bool:
        """Whether only values are missing, if anything."""
        try:
            parse_payload(self.text)
        except PayloadError as error:
            return error.unfinished
        return True

    def read(self) -> tuple[Any, Cell]:
        """The value, and a message if it is not valid or not complete."""
        try:
            return parse_payload(self.text), ()
        except PayloadError as error:
            said = fmt.printable(str(error))
            return None, cell(said, "yellow") if error.unfinished else cell(f"✗ {said}", "red")

    def go_to_fault(self) -> None:
        """Select what is missing or wrong, so that typing replaces it."""
        try:
            parse_payload(self.text)
        except PayloadError as error:
            self._select(error.at)
        self.focus()

    def _select(self, part: slice) -> None:
        self.selection = Selection(self._location(part.start), self._location(part.stop))

    def _location(self, place: int) -> tuple[int, int]:
        before = self.text[:place]
        return before.count("\n"), place - (before.rfind("\n") + 1)

    def on_paste(self, event: Paste) -> None:
        """Paste, with escapes for what the terminal would obey."""
        event.prevent_default()
        event.stop()
        self.replace(harmless(event.text), *self.selection, maintain_selection_offset=False)


def harmless(text: str) -> str:
    """JSON text with escapes for what is not printable, except line ends."""
    lines = text.replace("\r\n", "\n").replace("\r", "\n").replace("\t", "    ").split("\n")
    return "\n".join("".join(map(_written, line, printable_characters(line))) for line in lines)


def _written(character: str, printed: str) -> str:
    return character if printed == character else json.dumps(character)[1:-1]
