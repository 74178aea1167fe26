"""The lines to type a filter or a search in. They are hidden until they are needed."""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar

from rich.cells import cell_len
from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Vertical
from textual.message import Message
from textual.widgets import Input
from textual.widgets.input import Selection

from dura.errors import InvalidFilter
from dura_tui import format as fmt
from dura_tui.settings.view_filters import Completion
from dura_tui.widgets.bars import Line, message_text
from dura_tui.widgets.entry import Entry

Completer = Callable[[str, int], Completion]
"""Completes a line at the cursor's index."""


class FilterLine(Entry):
    """An input that is hidden until it is asked for, and that Escape leaves."""

    BINDINGS: ClassVar[list[BindingType]] = [("escape", "leave", "leave the filter")]

    class Left(Message):
        """The line was left without a change."""

    def on_mount(self) -> None:
        """Hide. The current filter will be edited, not typed over."""
        self.select_on_focus = False
        self.display = False

    def edit(self, text: str) -> None:
        self.value = text
        self.display = True
        self.cursor_position = len(text)
        self.focus()

    def action_leave(self) -> None:
        """Hide, and post `Left`."""
        self.display = False
        self.post_message(self.Left())


class CompletedLine(FilterLine):
    """A filter line that Tab completes: with the likeliest word first, then with the next ones."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("tab", "complete(1)", show=False),
        Binding("shift+tab", "complete(-1)", show=False),
    ]

    def __init__(self, completer: Completer, candidates: Line, placeholder: str) -> None:
        """The candidates are shown in the line `candidates`."""
        super().__init__(placeholder=placeholder)
        self._completer = completer
        self._candidates = candidates
        self._offer: tuple[Completion, str] | None = None
        self._chosen = -1
        self._put = ""

    def offer(self) -> None:
        if self._offer is not None and self.value == self._put:
            completion, chosen = self._offer[0], self._chosen
        else:
            self._offer = None
            completion, chosen = self._completer(self.value, self.cursor_position), None
        width = self._candidates.size.width or 80
        self._candidates.put(_candidates_text(completion.candidates, chosen, width))

    def action_complete(self, step: int) -> None:
        """Replace the word by the next candidate, or the one before."""
        if self._offer is None or self.value != self._put:
            completion = self._completer(self.value, self.cursor_position)
            self._offer = (completion, self.value[self.cursor_position :])
            self._chosen = -1 if step > 0 else 0
        completion, rest = self._offer
        if not completion.candidates:
            self._offer = None
            return
        self._chosen = (self._chosen + step) % len(completion.candidates)
        begin = self.value[: completion.start] + completion.candidates[self._chosen]
        self._put = begin + rest
        self.value = self._put
        self.cursor_position = len(begin)
        if len(completion.candidates) == 1:
            # It is final: what comes next is offered.
            self._offer = None
        self.offer()


class FilterBox(Vertical):
    """A filter line, and above it the candidates for completion, or what is wrong with the filter."""

    DEFAULT_CSS = "FilterBox { height: auto; display: none; }"

    def __init__(self, completer: Completer, *, placeholder: str) -> None:
        super().__init__()
        self._words = Line(id="candidates")
        self.line = CompletedLine(completer, self._words, placeholder)

    def compose(self) -> ComposeResult:
        yield self._words
        yield self.line

    @property
    def is_open(self) -> bool:
        return self.display

    def edit(self, text: str) -> None:
        self.display = True
        self.line.edit(text)
        self.line.offer()

    def close(self) -> None:
        self.line.action_leave()

    def submit(self, line: str, apply: Callable[[str], object]) -> None:
        """Apply the line and hide, or say what is wrong with it and mark where."""
        try:
            apply(line)
        except InvalidFilter as error:
            message = f"✗ {fmt.printable(str(error))}"
            self._words.put(message_text(self.size.width or 80, message, "red", most_lines=2))
            self.line.selection = Selection(error.start, error.end)
        else:
            self.close()

    def know_more(self) -> None:
        """Offer words that were read meanwhile."""
        if self.is_open and "✗" not in self._words.text:
            self.line.offer()

    @on(FilterLine.Left)
    def _hide(self) -> None:
        self.display = False

    @on(Input.Changed)
    def _typed(self, event: Input.Changed) -> None:
        event.stop()
        if self.is_open:
            self.line.offer()


def _candidates_text(candidates: tuple[str, ...], chosen: int | None, width: int) -> Text:
    """As many candidates as fit, including the one that Tab takes next or has taken, which is marked."""
    text = Text(" ", no_wrap=True, overflow="ellipsis", end="")
    if not candidates:
        return text
    text.append("tab ", "bright_black")
    marked = chosen or 0
    shown = [fmt.clip(fmt.printable(candidate), 40) for candidate in candidates]
    first = 0
    while first < marked and sum(cell_len(word) + 2 for word in shown[first : marked + 1]) > width - 8:
        first += 1
    for place in range(first, len(shown)):
        if cell_len(text.plain) + cell_len(shown[place]) > width and place > marked:
            break
        style = "reverse" if place == chosen else "bold" if place == marked else "bright_black"
        text.append(shown[place], style)
        text.append("  ")
    return text
