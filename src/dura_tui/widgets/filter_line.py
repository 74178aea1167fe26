"""The prompts for typing a filter or a search, and their completion. They are hidden until opened."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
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

from dura.base.states import State
from dura.base.text.case_folding import contains
from dura.base.text.display import printable
from dura.errors import InvalidFilter
from dura.filters.fields import FIELDS, Kind
from dura.filters.formatter import quoted
from dura.monitor.filter_sql import glob
from dura.monitor.format.clipping import clip
from dura.monitor.lists.store.queues import shown_counts
from dura.records import Condition, CountRow, Snapshot
from dura_tui.actions.registry import ACTIONS
from dura_tui.terminal.diff_output import call_after
from dura_tui.widgets.inputs import Entry
from dura_tui.widgets.title_and_footer import Line, message_text

type Words = Mapping[str, Sequence[str]]
"""The values that Tab can complete, by filter field."""

_MAX_CANDIDATES: Final = 50
_RELATIONS: Final = {
    Kind.AGE: ">",
    Kind.COUNT: ">",
    Kind.TIME: "<",
    **dict.fromkeys((Kind.WHOLE, Kind.PART, Kind.STATE, Kind.FLAG, Kind.ENTRY), ":"),
}
_FIELD: Final = re.compile(r"(-?)([A-Za-z_]+)(:|>=|<=|>|<)")


def known_words(snapshot: Snapshot | None) -> Words:
    """Return the values that Tab can complete for each filter field, including those found in the snapshot."""
    words: dict[str, Sequence[str]] = {"state": [state.value for state in State], "action": tuple(ACTIONS)}
    words |= {"ended": ("1h", "15m", "1d", "7d"), "acknowledged": ("no", "yes"), "needs": ("repair",)}
    if snapshot is not None:
        words["name"] = sorted({row.name for row in snapshot.counts})
        words["queue"] = sorted({row.queue for row in snapshot.counts})
        if snapshot.audit_page is not None:
            words["actor"] = sorted({entry.actor for entry in snapshot.audit_page.entries})
        if known := snapshot.known:
            words |= {
                "step": known.steps,
                "error": known.errors,
                "worker": known.workers,
                "event": known.events,
            }
    return words


def total(counts: Sequence[CountRow], conditions: Sequence[Condition]) -> int | None:
    """Number of tasks that match the conditions, from the counts alone; None if only a search can tell."""
    if any(condition.field not in ("state", "name", "queue") for condition in conditions):
        return None
    # `state:failed` leaves out replaced tasks, but its negation goes by the stored state.
    is_selected = any(each.field == "state" and not each.negated for each in conditions)
    rows = shown_counts(counts) if is_selected else counts
    return sum(row.count for row in rows if all(_matches(each, row) for each in conditions))


def _matches(condition: Condition, row: CountRow) -> bool:
    found = {"state": row.state, "name": row.name, "queue": row.queue}[condition.field]
    return any(fnmatchcase(found, glob(value)) for value in condition.values) != condition.negated


# --- completion ---------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Completion:
    """The result of Tab completion: the texts that can replace the part of the filter before the cursor."""

    start: int
    """The index at which the text to be replaced begins. That text ends at the cursor."""
    candidates: tuple[str, ...]
    """The possible replacements, the most likely first."""


def complete(line: str, cursor: int, fields: Sequence[str], words: Words) -> Completion:
    """Complete the word before the cursor. `words` holds the known values by field."""
    start = _last_part(line[:cursor], str.isspace)
    word = line[start:cursor]
    head = _FIELD.match(word)
    if head is None or head[2].lower() not in fields:
        return Completion(start, _fields(word, fields))
    values = head.end() + _last_part(word[head.end() :], ",".__eq__)
    stem = word[values:].removeprefix('"').removesuffix('"')
    known = words.get(head[2].lower(), ())
    found = [value for value in known if contains(value, stem)]
    found.sort(key=lambda value: not contains(value[: len(stem)], stem))
    return Completion(start + values, tuple(quoted(value) for value in found[:_MAX_CANDIDATES]))


def _fields(word: str, fields: Sequence[str]) -> tuple[str, ...]:
    minus = "-" if word.startswith("-") else ""
    stem = word.removeprefix("-").lower()
    return tuple(f"{minus}{name}{_RELATIONS[FIELDS[name].kind]}" for name in fields if name.startswith(stem))


def _last_part(text: str, is_separator: Callable[[str], bool]) -> int:
    """Index after the last separator that is not in quotes."""
    start, quoted_part = 0, False
    for place, character in enumerate(text):
        if character == '"' and (quoted_part or place == start or text[place - 1] in ":<>=,"):
            quoted_part = not quoted_part
        elif is_separator(character) and not quoted_part:
            start = place + 1
    return start


type Completer = Callable[[str, int], Completion]
"""A function that returns the completions for a line of text and the cursor's index in it."""

_PAUSE_SECONDS: Final = 0.3
"""Seconds that typing must pause before the filter is applied (a debounce delay)."""

_SLOW_PAUSES: Final = 3
"""The factor by which the pause is longer if the terminal has a slow connection."""


class FilterLine(Entry):
    """A one-line prompt that is hidden until `edit` opens it. Escape closes it."""

    BINDINGS: ClassVar[list[BindingType]] = [("escape", "leave", "leave the filter")]

    class Left(Message):
        """Posted when the prompt has been closed."""

    def on_mount(self) -> None:
        """Start hidden. Turn off select-on-focus, so that typing extends the current filter."""
        self.select_on_focus = False
        self.display = False

    def edit(self, text: str) -> None:
        self.value = text
        self.display = True
        self.cursor_position = len(text)
        self.focus()

    def action_leave(self) -> None:
        """Hide the prompt, and post the message `Left`."""
        self.display = False
        # A message does not bubble beyond its sender, and the default sender is the widget that calls this
        # method. So name this line as the sender.
        self.post_message(self.Left().set_sender(self))


class CompletedLine(FilterLine):
    """A filter prompt with tab completion. Tab inserts the likeliest word, then cycles through the others."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("tab", "complete(1)", show=False),
        Binding("shift+tab", "complete(-1)", show=False),
    ]

    def __init__(self, completer: Completer, candidates: Line, placeholder: str) -> None:
        """Create the prompt. It lists the possible completions in the widget `candidates`."""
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
        """Replace the word at the cursor with the next (1) or previous (-1) completion."""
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
            # There is nothing to cycle through, so offer completions for the text that follows.
            self._offer = None
        self.offer()


class FilterBox(Vertical):
    """A filter prompt, with a line above it that shows completions or the filter's error.

    The filter is applied after each pause in typing. Enter keeps it, and Escape restores the previous filter.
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
            text: The initial text of the prompt.
            apply: Applies a typed filter, or raises `InvalidFilter`.
            restore: Restores the filter from before the prompt was opened.
            slow: Whether the terminal has a slow connection.
        """
        self._apply, self._restore = apply, restore
        self._pause_seconds = _PAUSE_SECONDS * (_SLOW_PAUSES if slow else 1)
        self.display = True
        self.line.edit(text)
        self.line.offer()

    def refresh_completions(self) -> None:
        """Refresh the completions after a new snapshot, unless an error message is being shown."""
        if self.is_open and "✗" not in self._words.text:
            self.line.offer()

    @on(Input.Changed)
    def _typed(self, event: Input.Changed) -> None:
        event.stop()
        if self._pause is not None:
            self._pause.stop()
        if self.is_open:
            self.line.offer()
            self._pause = call_after(self, self._pause_seconds, self.narrow)

    def narrow(self) -> None:
        """Apply what was typed so far, unless its last term is unfinished."""
        if self.line.display and self.line.has_focus and not self.line.is_unfinished:
            with suppress(InvalidFilter):
                self._apply(self.line.value)

    @on(Input.Submitted)
    def _submit(self, event: Input.Submitted) -> None:
        """Apply the filter and close the prompt. If the filter is invalid, show the error and select the bad part."""
        event.stop()
        try:
            self._apply(event.value)
        except InvalidFilter as error:
            message = f"✗ {printable(str(error))}"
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
    """Return a line with as many completions as fit, including the highlighted one.

    The highlighted completion is the one at index `chosen`, or else the first, which Tab would insert.
    """
    text = Text(" ", no_wrap=True, overflow="ellipsis", end="")
    if not candidates:
        return text
    text.append("tab ", "bright_black")
    marked = chosen or 0
    shown = [clip(printable(candidate), 40) for candidate in candidates]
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
