"""The inputs for one line and for JSON, which keep control characters from reaching the terminal.

Textual draws an input's text unchanged, so an escape sequence in a stored name or a pasted text would take
effect. `Entry` only draws such characters differently. `JsonEditor` replaces them by their JSON escapes,
which mean the same inside a string.
"""

import json
import re
from typing import Any, Final

from rich.highlighter import Highlighter
from rich.text import Text
from textual.events import Key, Paste
from textual.message import Message
from textual.widgets import Input, TextArea
from textual.widgets.text_area import Selection

from dura.base.text.display import printable_characters
from dura_tui.actions.json_payload import YES_OR_NO, PayloadError, first_gap, parse_payload

_STAND_IN: Final = "\N{REPLACEMENT CHARACTER}"


class _Printable(Highlighter):
    """Draws each control character as exactly one placeholder, so that the cursor position stays correct."""

    def __call__(self, text: str | Text) -> Text:
        pairs = zip(str(text), printable_characters(str(text)), strict=True)
        shown = "".join(letter if letter == printed else _STAND_IN for letter, printed in pairs)
        return Text(shown, no_wrap=True, overflow="ignore", end="")

    def highlight(self, text: Text) -> None: ...


class Entry(Input):
    """A one-line input that can safely display untrusted text, such as names from the store."""

    def __init__(self, *arguments: Any, is_number: bool = False, **options: Any) -> None:
        """Accept the arguments of Textual's `Input`.

        With `is_number`, the key `y` is not typed, but passed to the dialog, where it confirms.
        """
        super().__init__(*arguments, **options)
        self.highlighter = _Printable()
        self.is_number = is_number

    def check_consume_key(self, key: str, character: str | None) -> bool:
        """Whether this input takes the key as text. A number takes `y` only after `da`, as in `2 days`."""
        confirms = key == "y" and self.is_number and not self.value[: self.cursor_position].endswith("da")
        return not confirms and super().check_consume_key(key, character)

    def on_key(self, event: Key) -> None:
        if event.key == "y" and not self.check_consume_key(event.key, event.character):
            event.prevent_default()

    def on_paste(self, event: Paste) -> None:
        """Join all pasted lines into one. Textual would keep only the first."""
        event.prevent_default()
        event.stop()
        text = " ".join(line.strip() for line in event.text.splitlines()).strip()
        if text:
            self.replace(text, *self.selection)


_VALUE: Final = re.compile(r'\s*(?:"(?:[^"\\]|\\.)*": )?("(?:[^"\\]|\\.)*"|<[\w ]+>|[\w.+-]+),?')
"""Matches a line of JSON whose value is a scalar or a placeholder. Group 1 is the value."""

_TOKEN: Final = re.compile(
    r'"(?:[^"\\]|\\.)*+(?:(?P<name>")(?=:)|"?)|(?P<literal>true|false|null|-?\d[\d.eE+-]*)'
)


class JsonEditor(TextArea):
    """A text area for editing a JSON value. Tab moves the focus to the next widget."""

    class Entered(Message):
        """Posted when the user presses Enter while the text is JSON, in place of inserting a new line."""

    DEFAULT_CSS = """
    JsonEditor { height: auto; max-height: 8; min-height: 3; }
    """

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(
            id=id, compact=True, highlight_cursor_line=False, soft_wrap=True, tab_behavior="focus",
        )  # fmt: skip

    def get_line(self, line_index: int) -> Text:
        """Colour the names of an object's members, and the values that are not strings."""
        line = super().get_line(line_index)
        for token in _TOKEN.finditer(line.plain):
            if token["name"] or token["literal"]:
                line.stylize("blue" if token["name"] else "cyan", *token.span())
        return line

    def put(self, text: str) -> None:
        """Load the text, and select its first placeholder or else its first value, so that typing replaces it."""
        self.load_text(harmless(text))
        if (gap := first_gap(self.text)) is not None:
            self._select(gap)
        elif not self._select_value():
            self.action_cursor_down()

    def action_cursor_down(self, select: bool = False) -> None:
        """Move the cursor down, and select the JSON value on that line."""
        super().action_cursor_down(select)
        if not select:
            self._select_value()

    def action_cursor_up(self, select: bool = False) -> None:
        """Move the cursor up, and select the JSON value on that line."""
        super().action_cursor_up(select)
        if not select:
            self._select_value()

    def _select_value(self) -> bool:
        """Select the JSON value on the cursor's line. Return False if the line has none."""
        row, _ = self.cursor_location
        found = _VALUE.fullmatch(self.document[row])
        if found is not None:
            self.selection = Selection((row, found.start(1)), (row, found.end(1)))
        return found is not None

    def on_key(self, event: Key) -> None:
        """Post `Entered` on Enter if the text is JSON, and expand `t` or `f` in a boolean placeholder."""
        word = {"t": "true", "f": "false"}.get(event.key, "")
        if event.key == "enter" and not self.read_only and self.is_json:
            self.post_message(self.Entered())
        elif word and self.selected_text == YES_OR_NO:
            row, column = min(self.selection)
            self.replace(word, *self.selection)
            # Select the rest of the word, so that a user who types `true` in full overwrites the completion.
            self.selection = Selection((row, column + 1), (row, column + len(word)))
        else:
            return
        event.stop()
        event.prevent_default()

    @property
    def is_json(self) -> bool:
        """Whether the text is valid JSON, apart from placeholders that have not been filled in."""
        try:
            parse_payload(self.text)
        except PayloadError as error:
            return error.unfinished
        return True

    def go_to_fault(self) -> None:
        """Focus the editor and select the invalid or missing part of the JSON, so that typing replaces it."""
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
        """Insert the pasted text, with control characters replaced by their JSON escapes."""
        event.prevent_default()
        event.stop()
        self.replace(harmless(event.text), *self.selection, maintain_selection_offset=False)


def harmless(text: str) -> str:
    """Return the JSON text with unprintable characters escaped. Line breaks are kept, and tabs become spaces."""
    lines = text.replace("\r\n", "\n").replace("\r", "\n").replace("\t", "    ").split("\n")
    return "\n".join("".join(map(_written, line, printable_characters(line))) for line in lines)


def _written(character: str, printed: str) -> str:
    return character if printed == character else json.dumps(character)[1:-1]
