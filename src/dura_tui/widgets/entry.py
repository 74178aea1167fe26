"""A one-line input that keeps control characters from reaching the terminal.

The input may contain names from the store, or pasted text. Textual draws text unchanged, so an escape
sequence in an event's name would reach the terminal. Only the display is sanitized, and the input's value
keeps the original text.
"""

from __future__ import annotations

from typing import Any, Final

from rich.highlighter import Highlighter
from rich.text import Text
from textual.events import Key, Paste
from textual.widgets import Input

from dura.base.display import printable_characters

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
