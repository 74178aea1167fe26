"""Scrolling views for JSON, tracebacks, logs and help, which wrap their text and render only visible lines."""

import re
from collections.abc import Sequence
from typing import ClassVar, Final

from rich.segment import Segment
from rich.style import Style
from textual.binding import Binding, BindingType
from textual.geometry import Size
from textual.message import Message
from textual.strip import Strip
from textual.widgets import Static

from dura.base.text.display import number, printable_lines
from dura.monitor.format.cells import FAINT, TITLE, Cell, cell, plain
from dura.monitor.format.clipping import clip
from dura.monitor.format.format_values import failure_lines, is_cut, json_lines
from dura.monitor.format.print_tables import lines
from dura.monitor.task.attempts import RunLog, added, log_lines
from dura.monitor.task.conversation import INDENT
from dura_tui.widgets.live_table import ScrolledLines, set_title
from dura_tui.widgets.wrapping import split, wrap

MAX_VALUE_CHARS: Final = 400_000
"""Maximum number of characters of a value that are shown. A notice says how many more there are."""

_FOUND: Final = "reverse yellow"
"""The style of search matches. Matches are later found by this style, so no other text may use it."""

_TOKEN: Final = re.compile(r'("(?:[^"\\]|\\.)*")(\s*:)?|(-?\d[\d.eE+-]*)|\b(true|false|null)\b')


def json_view(text: str | None) -> list[Cell]:
    """Return a stored JSON value as syntax-highlighted lines."""
    if text is None:
        return [cell("nothing stored", "bright_black")]
    rest = len(text) - MAX_VALUE_CHARS
    if rest > 0:
        lines = [cell(line) for line in printable_lines(text[:MAX_VALUE_CHARS])]
        return [*lines, cell(f"… {number(rest)} more characters are not shown", "yellow")]
    if is_cut(text):
        note = cell("The value is too long to load in full. The rest is still in the store.", "yellow")
        return [*(cell(line) for line in printable_lines(text)), note]
    return [_coloured(line) for line in json_lines(text)]


def _coloured(line: str) -> Cell:
    pieces: list[tuple[str, str]] = []
    end = 0
    for match in _TOKEN.finditer(line):
        pieces.append((line[end : match.start()], "bright_black"))
        string, colon, digits, word = match.groups()
        if string is not None:
            pieces.append((string, "blue" if colon else ""))
            pieces.append((colon or "", "bright_black"))
        else:
            pieces.append((digits or word, "cyan" if digits else "magenta"))
        end = match.end()
    pieces.append((line[end:], "bright_black"))
    return tuple(piece for piece in pieces if piece[0])


def failure_view(reason: str) -> list[Cell]:
    """Return a stored failure as lines: the error in red, followed by its traceback."""
    first, *rest = failure_lines(reason)
    return [cell(first, "bold red"), *(cell(line, "") for line in rest)]


def marked(line: Cell, part: str) -> Cell:
    """Return the line with every occurrence of `part` highlighted, ignoring case."""
    found = [match.span() for match in re.finditer(re.escape(part), plain(line), re.IGNORECASE)]
    pieces = split(line, [place for span in found for place in span])
    return tuple(
        (text, f"{style} {_FOUND}".strip() if index % 2 else style)
        for index, piece in enumerate(pieces)
        for text, style in piece
    )


class TextView(ScrolledLines, can_focus=True):
    """A scrollable and searchable view of styled lines, which it wraps to its width."""

    class Changed(Message):
        """Posted when the view's width has changed, or anything else that its title depends on."""

    # Always reserve the scroll bar's column. Otherwise the wrapped text would be too wide once the bar
    # appears.
    DEFAULT_CSS = "TextView { overflow-x: hidden; overflow-y: auto; scrollbar-gutter: stable; }"

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("j", "scroll_down", show=False, id="down"),
        Binding("k", "scroll_up", show=False, id="up"),
        Binding("g", "scroll_home", show=False, id="first"),
        Binding("G", "scroll_end", show=False, id="last"),
        Binding("ctrl+d,ctrl+f", "page_down", show=False, id="page-down"),
        Binding("space", "page_down", show=False, id="space"),
        Binding("ctrl+u,ctrl+b", "page_up", show=False, id="page-up"),
    ]

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._lines: list[Cell] = []
        self._wrapped: list[Cell] = []
        self.searched = ""
        """The text whose occurrences are highlighted."""
        self._found: list[int] = []
        """The indexes of the wrapped lines that contain a search match."""
        self._at = 0

    @property
    def place(self) -> tuple[int, int]:
        """The search position as (current matching line counted from 1, matching lines); (0, 0) if none match."""
        return (self._at + 1 if self._found else 0), len(self._found)

    def search(self, part: str) -> None:
        """Highlight all occurrences of `part`, and scroll to the next one. An empty string ends the search."""
        self.searched = part
        self._wrap()
        here = self.scroll_offset.y
        self._at = next((place for place, line in enumerate(self._found) if line >= here), 0)
        self._show_found()

    def next_found(self, step: int) -> None:
        """Scroll to the next (1) or previous (-1) line with a search match."""
        if self._found:
            self._at = (self._at + step) % len(self._found)
            self._show_found()

    def _show_found(self) -> None:
        if self._found:
            height = max(self.scrollable_content_region.height, 1)
            self.scroll_to(y=max(self._found[self._at] - height // 3, 0), animate=False)

    @property
    def text(self) -> str:
        return "\n".join("".join(text for text, _ in line) for line in self._lines)

    @property
    def line_count(self) -> int:
        """The number of lines before wrapping."""
        return len(self._lines)

    def show_lines(self, lines: list[Cell]) -> None:
        """Show these lines from the top, unless they are shown already."""
        if lines != self._lines:
            self.replace_lines(lines)
            self.scroll_to(y=0, animate=False)

    def replace_lines(self, lines: list[Cell]) -> None:
        """Replace all lines, and keep the scroll position."""
        self._lines = lines
        self._wrap()

    def add_lines(self, lines: list[Cell]) -> None:
        """Append lines, and keep the scroll position."""
        self._lines = [*self._lines, *lines]
        width = self.scrollable_content_region.width
        if self.searched or not width:
            self._wrap()
            return
        self._wrapped += [part for line in lines for part in self.broken(line, width)]
        self.virtual_size = Size(width, len(self._wrapped))
        self.refresh()

    def broken(self, line: Cell, width: int) -> list[Cell]:
        """Return the screen lines for one line at this width. Subclasses override this to wrap differently."""
        return wrap(line, width)

    def _wrap(self) -> None:
        width = self.scrollable_content_region.width
        if not width:
            return  # The lines are wrapped after the first layout.
        lines = [marked(line, self.searched) for line in self._lines] if self.searched else self._lines
        self._wrapped = [part for line in lines for part in self.broken(line, width)]
        self._found = [
            place for place, line in enumerate(self._wrapped) if any(_FOUND in style for _, style in line)
        ]
        self.virtual_size = Size(width, len(self._wrapped))
        self.refresh()

    def on_resize(self) -> None:
        self._wrap()
        self.post_message(self.Changed())

    def render_line(self, y: int) -> Strip:
        base, width = self._frame
        index = y + self.scroll_offset.y
        if index >= len(self._wrapped):
            return Strip.blank(width, base)
        segments = [Segment(text, base + Style.parse(style)) for text, style in self._wrapped[index]]
        return Strip(segments).adjust_cell_length(width, base)


class Preview(TextView):
    """A text view that shows one thing after another, each from its beginning."""

    _subject = ""

    def put(self, title: str, lines: list[Cell]) -> None:
        """Show these lines under a title. Unchanged lines are not scrolled."""
        set_title(self, cell(title, TITLE) if title else ())
        self.show_lines(lines)

    def show_about(self, subject: str, lines: list[Cell]) -> None:
        """Show these lines, and keep the scroll position if they are about the same subject as before."""
        if subject != self._subject:
            self._subject = subject
            self.show_lines(lines)
        elif lines != self._lines:
            self.replace_lines(lines)


_MAX_LOG_LINES: Final = 5_000
"""Maximum number of lines that the view keeps after the store has dropped them."""

_HEADING: Final = f"bold {FAINT}"
"""The style by which the heading of a run's log is told from the log's lines."""


class TailView(TextView):
    """A text view that stays scrolled to its end until the user scrolls up."""

    follows = True
    """Whether the view scrolls to the end when lines are added."""

    @property
    def note(self) -> Cell:
        """Say whether the view follows its end, for its title."""
        return cell("● following", "green") if self.follows else cell("scrolled up", "yellow")

    def clear(self) -> None:
        """Remove all lines, and follow the end again."""
        self.follows = True
        if self._lines:
            self.replace_lines([])

    def to_end(self) -> None:
        """Scroll to the last line, and follow new lines from now on."""
        self.follows = True
        self.scroll_to(y=self.max_scroll_y, animate=False, force=True, immediate=True)

    def watch_scroll_y(self, old_value: float, new_value: float) -> None:
        """Stop following when the user scrolls up, and continue when they return to the end."""
        super().watch_scroll_y(old_value, new_value)
        if (follows := new_value >= self.max_scroll_y) != self.follows:
            self.follows = follows
            self.post_message(self.Changed())

    def on_resize(self) -> None:
        """Rewrap the lines, and stay at the end if the view was following it."""
        follows = self.follows
        super().on_resize()
        if follows:
            self.to_end()


class LogView(TailView):
    """Shows the growing logs of a task's runs. The store keeps only a log's tail, but this view keeps what it saw."""

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._logs: Sequence[RunLog] = ()
        self._seen: dict[str, list[Cell]] = {}
        """The lines that each run has logged, by the run's id."""

    def clear(self) -> None:
        self._logs, self._seen = (), {}
        super().clear()

    def follow(self, logs: Sequence[RunLog]) -> None:
        """Show these logs, each under its heading."""
        if logs == self._logs and self._lines:
            return
        before, self._logs, follows = {each.run_id: each.text for each in self._logs}, logs, self.follows
        lines: list[Cell] = []
        for run_id, heading, text in logs:
            new, seen = added(before.get(run_id, ""), text), self._seen.get(run_id, [])
            if new is None or (follows and len(seen) > _MAX_LOG_LINES):
                new, seen = text, []
            self._seen[run_id] = [*seen, *(log_lines(new, in_columns=True) if new else ())]
            lines += [cell(heading, _HEADING), *self._seen[run_id]]
        self._seen = {each.run_id: self._seen[each.run_id] for each in logs}
        if self._lines and lines[: len(self._lines)] == self._lines:
            self.add_lines(lines[len(self._lines) :])
        else:
            self.replace_lines(lines or [cell("Nothing was logged.", FAINT)])
        if follows:
            self.to_end()

    def broken(self, line: Cell, width: int) -> list[Cell]:
        """Wrap a line, or extend a heading by a rule."""
        if len(line) == 1 and line[0][1] == _HEADING:
            return [cell(clip(f"{line[0][0]} ".ljust(width, "─"), width), FAINT)]
        return wrap(line, width)


class ConversationView(TailView):
    """Shows a task's messages and stream items.

    Unlike in a log, earlier lines can change, because items can be withdrawn and messages get read.
    """

    def follow(self, lines: list[Cell]) -> None:
        """Replace the conversation's lines, and scroll to the end unless the user has scrolled up."""
        if lines != self._lines:
            follows = self.follows
            self.replace_lines(lines)
            if follows:
                self.to_end()

    def broken(self, line: Cell, width: int) -> list[Cell]:
        """Wrap a line to `width`. If the line is indented, its continuation lines are indented too."""
        if not plain(line).startswith(INDENT):
            return wrap(line, width)
        (text, style), *rest = line
        parts = wrap(((text.removeprefix(INDENT), style), *rest), max(width - len(INDENT), 1))
        return [((INDENT, ""), *part) for part in parts]


class PageText(Static):
    """Lines of text with a margin on either side. The widget is hidden while it has no lines."""

    DEFAULT_CSS = "PageText { display: none; padding: 0 1; text-wrap: nowrap; text-overflow: ellipsis; }"

    _lines: Sequence[Cell] = ()

    @property
    def line_count(self) -> int:
        return len(self._lines)

    def show_lines(self, shown: Sequence[Cell]) -> None:
        """Show these lines. The screen is laid out again only if their number has changed."""
        self.display = bool(shown)
        if shown != self._lines:
            # Set the height explicitly. With `auto`, Textual may keep the old height after two updates in
            # quick succession.
            self.styles.height = len(shown)
            self.update(lines(shown), layout=False)
            self._lines = shown
