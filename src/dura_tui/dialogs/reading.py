"""Dialogs that are only read: a value, an error, the help."""

from __future__ import annotations

from typing import ClassVar

from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.widgets import Input

from dura.presentation import cells
from dura.presentation.cells import Cell, cell
from dura.presentation.documents import escaped
from dura.redaction import MARK
from dura.stored_json.jsontext import is_json
from dura_tui import format as fmt
from dura_tui.dialogs.dialog import Dialog, Paragraph
from dura_tui.reading.messages import CopyAsked
from dura_tui.settings.keys import DEFAULT_KEYMAP, FIXED, Keymap, grouped
from dura_tui.widgets.filter_line import FilterLine
from dura_tui.widgets.text_view import TextView


class ReadingDialog(Dialog[None]):
    """Lines in a box nearly as large as the screen."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("q,enter,backspace", "leave", show=False),
        Binding("y", "copy", show=False),
        Binding("slash", "search", show=False),
        Binding("n", "found(1)", show=False),
        Binding("N", "found(-1)", show=False),
    ]

    def __init__(self, title: str, lines: list[Cell], source: str = "") -> None:
        """Show these lines; `source` is what `y` copies."""
        super().__init__()
        self.heading = title
        self._lines = lines
        self._source = source
        self._view = TextView()
        self._line = FilterLine(placeholder="any part of the text", id="search")
        self._foot = Paragraph(classes="foot")
        self._part = ""

    def body(self) -> ComposeResult:
        yield self._view
        yield self._line
        yield self._foot

    def on_mount(self) -> None:
        self._view.show_lines(self._lines)
        self._view.focus()
        self._say()

    def _say(self) -> None:
        at, count = self._view.place
        if self._part:
            found = f"line {at} of {count} with" if count else "nothing has"
            then = "n N moves" if count else "/ searches again"
            text = f"{found} {fmt.clip(fmt.printable(self._part), 30)} · {then} · esc closes"
        else:
            text = f"esc closes · ↓ ↑ PgDn PgUp scroll · / search{' · y copies it' if self._source else ''}"
            if MARK in self._source:
                text += f"\n{MARK} stands for what may be secret; start with --reveal to see it"
        self._foot.update(Text(text))

    def action_search(self) -> None:
        self._line.edit(self._part)

    def action_found(self, step: int) -> None:
        self._view.next_found(step)
        self._say()

    @on(Input.Submitted)
    def _search(self, event: Input.Submitted) -> None:
        event.stop()
        self._part = event.value
        self._line.action_leave()
        self._view.search(self._part)
        self._say()

    @on(FilterLine.Left)
    def _leave_search(self) -> None:
        self._view.focus()

    def action_copy(self) -> None:
        if self._source:
            text = escaped(self._source) if is_json(self._source) else self._source
            what = f"only the beginning of {self.heading}" if fmt.is_cut(text) else self.heading
            self.app.post_message(CopyAsked(text, what))


def help_lines(view: str, about: tuple[str, ...], keymap: Keymap = DEFAULT_KEYMAP) -> list[Cell]:
    """What a view shows, then all keys by group, and what the glyphs mean. `about` may hold keys, as `{filter}`."""
    lines: list[Cell] = [
        cell(f"{view.capitalize()}", "bold cyan"),
        *(cell(f"  {line.format_map(keymap.by_name())}") for line in about),
        cell(""),
    ]
    for group, keys in grouped():
        lines += [cell(group, "bold cyan"), *(_key(keymap.shown(key), keymap.help(key)) for key in keys)]
        if group == "Moving":
            lines += [_key(shown, help_text) for shown, help_text in FIXED]
        lines.append(cell(""))
    lines.append(cell("Signs", "bold cyan"))
    signs = [(glyph, cells.STYLES[name], str(name)) for name, glyph in cells.GLYPHS.items()]
    signs += [(glyph, "magenta", f"sleeps: {name}") for name, glyph in cells.CAUSE_GLYPHS.items()]
    lines += [(("  ", ""), (glyph, style), (f"  {word}", "")) for glyph, style, word in signs]
    lines += [
        cell(""),
        cell(
            "A row that is struck out has just left the list. It stays for a few seconds, so that you do not act on its "
            "neighbour. Every action is compared with the store before it is done.",
            "bright_black",
        ),
        cell(
            f"Values that may be secret are shown as {MARK}. Start the monitor with --reveal to see them.",
            "bright_black",
        ),
        cell(
            "Times are in the zone that the title names. Lines of a log have their worker's time.",
            "bright_black",
        ),
    ]
    return lines


def _key(shown: str, help_text: str) -> Cell:
    return ((f"  {shown.ljust(11)} ", "bold"), (help_text, ""))
