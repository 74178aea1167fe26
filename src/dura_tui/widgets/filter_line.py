"""The lines to type a filter or a search in. They are hidden until they are needed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import ClassVar, Final

from rich.cells import cell_len
from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Horizontal, Vertical
from textual.message import Message
from textual.timer import Timer
from textual.widgets import Input, Static
from textual.widgets.input import Selection

from dura.errors import InvalidFilter
from dura_tui import format as fmt
from dura_tui.settings.view_filters import Completion
from dura_tui.widgets.bars import Line, message_text
from dura_tui.widgets.entry import Entry

Completer = Callable[[str, int], Completion]
"""Completes a line at the cursor's index."""

_PAUSE_SECONDS: Final = 0.3
"""How long typing has to pause before the list is narrowed."""

_SLOW_PAUSES: Final = 3
"""The factor by which the pause is longer if the terminal has a slow connection."""


class FilterLine(Entry):
    """An input that is hidden until it is asked for, and that Escape leaves."""

    BINDINGS: ClassVar[list[BindingType]] = [("escape", "leave", "leave the filter")]

    class Left(Message):
        """The line was closed."""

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
        # A message does not bubble beyond its sender, and the default sender is the widget that calls this
        # method. So name this line as the sender.
        self.post_message(self.Left().set_sender(self))


class CompletedLine(FilterLine):
    """A filter line that Tab completes: with the likeliest word first, then with the next ones."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("tab", "complete(1)", show=False),
        Binding("shift+tab", "complete(-1)", show=False),
    ]

    def __init__(self, completer: Completer, candidates: Line, placeholder: str) -> None:
        """The candidates are shown in the line `candidates`."""
        super().__init__(placeholder=placeholder, id="filter-line")
        self._completer = completer
        self._candidates = candidates
        self._offer: tuple[Completion, str] | None = None
        self._chosen = -1
        self._put = ""

    @property
    def is_unfinished(self) -> bool:
        """Whether the word before the cursor is only the beginning of a field or of a known value."""
        completion = self._completer(self.value, self.cursor_position)
        word = self.value[completion.start : self.cursor_position].lower()
        begun = [each.lower() for each in completion.candidates if each.lower().startswith(word)]
        return bool(word and begun) and word not in begun

    def hints(self) -> list[tuple[str, str, str]]:
        """Return the keys of the prompt, for the last line of the screen."""
        keys = [("enter", "keep", "enter"), ("^u", "clear", "ctrl+u"), ("esc", "back", "escape")]
        if self._completer("", 0).candidates:
            keys.insert(1, ("tab", "complete", "tab"))
        return [(shown, label, f"app.simulate_key('{key}')") for shown, label, key in keys]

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
    """The prompt of a filter, and above it the candidates for completion, or what is wrong with the filter.

    The filter is applied after each pause in typing. Enter keeps it, and Escape brings the former one back.
    """

    DEFAULT_CSS = """
    FilterBox { height: auto; display: none; }
    FilterBox > Horizontal { height: 1; }
    FilterBox CompletedLine { width: 1fr; }
    FilterBox #prompt { width: 2; padding-left: 1; background: $surface; color: $primary; text-style: bold; }
    """

    _apply: Callable[[str], object]
    _pause_seconds: float

    def __init__(self, completer: Completer, *, placeholder: str) -> None:
        super().__init__()
        self._words = Line(id="candidates")
        self.line = CompletedLine(completer, self._words, placeholder)
        self._restore: Callable[[], object] | None = None
        self._pause: Timer | None = None

    def compose(self) -> ComposeResult:
        yield self._words
        yield Horizontal(Static("/", id="prompt"), self.line)

    @property
    def is_open(self) -> bool:
        return self.display

    def edit(
        self, text: str, apply: Callable[[str], object], restore: Callable[[], object], *, slow: bool
    ) -> None:
        """Open the prompt.

        Args:
            text: The line that the user begins with.
            apply: Shows what matches a line, or raises `InvalidFilter`.
            restore: Shows what was shown before the prompt was opened.
            slow: Whether the terminal is on a slow line.
        """
        self._apply, self._restore = apply, restore
        self._pause_seconds = _PAUSE_SECONDS * (_SLOW_PAUSES if slow else 1)
        self.display = True
        self.line.edit(text)
        self.line.offer()

    def know_more(self) -> None:
        """Offer words that were read meanwhile."""
        if self.is_open and "✗" not in self._words.text:
            self.line.offer()

    @on(Input.Changed)
    def _typed(self, event: Input.Changed) -> None:
        event.stop()
        if self._pause is not None:
            self._pause.stop()
        if self.is_open:
            self.line.offer()
            self._pause = self.set_timer(self._pause_seconds, self.narrow)

    def narrow(self) -> None:
        """Apply what was typed so far, unless its last term is unfinished."""
        if self.line.display and self.line.has_focus and not self.line.is_unfinished:
            with suppress(InvalidFilter):
                self._apply(self.line.value)

    @on(Input.Submitted)
    def _submit(self, event: Input.Submitted) -> None:
        """Apply the line and hide, or say what is wrong with it and mark where."""
        event.stop()
        try:
            self._apply(event.value)
        except InvalidFilter as error:
            message = f"✗ {fmt.printable(str(error))}"
            self._words.put(message_text(self.size.width or 80, message, "red", most_lines=2))
            self.line.selection = Selection(error.start, error.end)
        else:
            self._restore = None
            self.line.action_leave()

    @on(FilterLine.Left)
    def _hide(self) -> None:
        self.display = False
        if self._restore is not None:
            self._restore()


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
        if cell_len(text.plain) + cell_len(shown[place]) > width - 1 and place > marked:
            break
        style = "reverse" if place == chosen else "bold" if place == marked else "bright_black"
        text.append(shown[place], style)
        text.append("  ")
    return text
