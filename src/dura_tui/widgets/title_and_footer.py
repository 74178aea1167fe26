"""The bars around a view: the title, the open stores, the tabs, the whole row, and the line of keys."""

import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import lru_cache
from itertools import accumulate
from pathlib import PurePath
from typing import Any, Final

from rich.cells import cell_len, set_cell_size
from rich.style import Style
from rich.text import Text
from textual.widget import Widget

from dura.base.text.display import printable
from dura.base.text.display_zone import time_of_day
from dura.monitor.format.cells import FAINT
from dura.monitor.format.clipping import clip_middle
from dura.monitor.format.format_values import ago, whole_duration
from dura.monitor.lists.store.queues import shown_totals
from dura.monitor.problems.problem import Problem, Severity
from dura.records import Snapshot
from dura.values.stored_json import text_without_notes
from dura_tui.settings.keys import DEFAULT_KEYMAP, Keymap
from dura_tui.settings.view_registry import VIEW_SPECS
from dura_tui.widgets.live_table import LiveTable
lazy from dura_tui.background_reader import OpenStore

_GAP: Final = 2
_TROUBLE_LINES: Final = 2
"""Maximum number of lines for the reason why the store cannot be read."""


@dataclass(frozen=True, slots=True)
class Freshness:
    """Describes how up to date the data on the screen is."""

    taken_at: datetime | None
    """When the snapshot on the screen was read; None before the first."""
    looked_at: datetime | None
    """When the store was last read or found unchanged."""
    failing: bool
    frozen: bool
    patience: float
    """Seconds since `looked_at` after which the data on the screen counts as stale."""
    covered: bool = False
    """Whether a dialog is open. The view behind a dialog is not updated."""

    def stale_seconds(self, now: datetime) -> float | None:
        """Return the age of the screen's data in seconds, or None if it is up to date or nothing was read yet."""
        seen = self.taken_at if self.frozen else self.looked_at
        if seen is None:
            return None
        age = max((now - seen).total_seconds(), 0.0)
        return age if self.failing or self.frozen or age > self.patience else None

    def of_rows(self, taken_at: datetime | None, now: datetime) -> Freshness:
        """Return the freshness of a view whose rows were read at `taken_at`, possibly before the newest snapshot."""
        if taken_at is None:
            return replace(self, taken_at=None, looked_at=None)
        if taken_at == self.taken_at:
            return self
        if self.failing or self.frozen or self.covered:
            return replace(self, taken_at=taken_at, looked_at=taken_at)
        return replace(self, looked_at=None) if (now - taken_at).total_seconds() > self.patience else self

    def is_live(self, now: datetime) -> bool:
        """Whether the screen shows the store as it is now."""
        return self.looked_at is not None and self.stale_seconds(now) is None

    def badge(self, now: datetime) -> tuple[str, str]:
        """Return the text and style of the title line's freshness badge, such as `● live` or `✗ stale 12s`."""
        if self.covered and self.taken_at is not None and not self.failing:
            # Show a fixed time. An age would change every second, and Textual redraws the whole screen for
            # each change behind a dialog.
            return f"‖ as of {time_of_day(self.taken_at, seconds=True)}", "yellow"
        age = self.stale_seconds(now)
        if age is not None:
            word, style = ("‖ frozen", "bold yellow") if self.frozen else ("✗ stale", "bold red")
            return f"{word} {whole_duration(age)}", style
        if self.looked_at is None:
            return ("✗ no data", "bold red") if self.failing else ("… reading", "yellow")
        return "● live", "green"


class Line(Widget):
    """A line of text, or several if the text has line breaks. It is drawn again only when its text has changed."""

    DEFAULT_CSS = """
    Line { height: 1; width: 1fr; link-style: none; link-color: $foreground; link-background: transparent; }
    """

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._text = Text()

    def put(self, text: Text) -> None:
        if text != self._text or text.style != self._text.style:
            self._text = text
            lines = text.plain.count("\n") + 1
            if self.styles.height is None or self.styles.height.value != lines:
                self.styles.height = lines
            self.refresh()

    @property
    def text(self) -> str:
        return self._text.plain

    def render(self) -> Text:
        """Return the text. A single line is truncated with an ellipsis before it reaches the right margin."""
        text = self._text.copy()
        if "\n" in text.plain:
            return text
        text.rstrip()
        text.truncate(max(self.size.width - 1, 1), overflow="ellipsis")
        return text


def title_line(
    width: int,
    path: str,
    badges: Sequence[tuple[str, str]],
    severity: tuple[str, str],
    freshness: Freshness,
    now: datetime,
    *,
    seconds: bool = True,
) -> Text:
    """Return the title line: product name, store path, badges, severity, freshness and time of day.

    Parts are dropped if they do not fit, but the severity and the freshness are always shown.
    """
    right = [*badges, severity, freshness.badge(now)]
    if width >= 60 and not freshness.covered:
        right.append((time_of_day(now, seconds=seconds), "bright_black"))
    while len(right) > 2 and sum(cell_len(text) + _GAP for text, _ in right) > width - 12:
        right.pop(-1 if right[-1][1] == "bright_black" else 0)
    room = width - sum(cell_len(text) + _GAP for text, _ in right) - 1
    text = Text(no_wrap=True, overflow="crop", end="")
    brand = " dura "
    if room < 14:
        brand = ""
    text.append(brand, "bold")
    cells, name = max(room - len(brand) - 1, 0), PurePath(path).name
    # If shortening the path would cut the file's name, show only the name, which says more.
    shown = clip_middle(path, cells)
    text.append(" " + (shown if name in shown or cell_len(name) > cells else name))
    text.append(" " * max(room - cell_len(text.plain), 0))
    for badge, style in right:
        text.append(" " * _GAP)
        text.append(badge, style)
    return text


def trouble_text(width: int, reason: str, freshness: Freshness, now: datetime) -> Text:
    """Return the banner that says why the store cannot be read, and how old the data on the screen is."""
    lines = textwrap.wrap(reason, max(width - 4, 10), max_lines=_TROUBLE_LINES, placeholder=" …") or [""]
    text = Text()
    text.append("✗ " + "\n  ".join(lines), "bold red")
    seen = f"The data shown is from {ago(freshness.taken_at, now)} ago. " if freshness.taken_at else ""
    text.append(f"\n  {seen}Trying again.", "red")
    return text


def message_text(width: int, text: str, style: str, *, most_lines: int) -> Text:
    """Wrap a message into at most `most_lines` lines, and indent all lines after the first."""
    lines = textwrap.wrap(
        text, max(width - 4, 10), max_lines=most_lines, placeholder=" …", break_on_hyphens=False
    )
    # Style a span and not the whole text. Textual reads a whole text's style as CSS, whose red differs from
    # the theme's red.
    return Text.assemble((" " + "\n   ".join(lines), style), end="")


@lru_cache(256)
def clicked(action: str) -> Style:
    """Return the style of words that run an action when they are clicked."""
    return Style(meta={"@click": action})


def key_line(width: int, hints: Sequence[tuple[str, str, str]]) -> Text:
    """Return the line of clickable key hints, with as many as fit in `width`.

    `hints` must be in order of importance. The last hint is always shown.
    """
    *rest, last = hints
    room, shown = width - len(last[0]) - len(last[1]) - 3, []
    for hint in rest:
        if (needed := cell_len(hint[0]) + cell_len(hint[1]) + 3) <= room:
            room -= needed
            shown.append(hint)
    text = Text(no_wrap=True, overflow="crop", end="")
    # The key for quitting has priority over the screen's other keys, but it is shown after them.
    for key, label, action in (*sorted(shown, key=lambda hint: hint[2] == "screen.quit"), last):
        text.append(f" {key} ", "bold blue")
        text.append(label, clicked(action))
        text.append(" ")
    return text


_MIN_NAME_CELLS: Final = 6
"""Minimum width, in terminal cells, to which a store's name is shortened."""


def severity_badge(alarms: Sequence[Problem] | None) -> tuple[str, str]:
    """Return the text and style of the badge for the worst alarm, which must be first in `alarms`.

    None means that the store has not been checked for problems.
    """
    if alarms is None:
        return "? unchecked", "yellow"
    if not alarms:
        return "no alarm", "none"
    if alarms[0].severity is Severity.CRITICAL:
        return " ■ critical ", "bold reverse red"
    return "▲ warning", "bold yellow"


def store_line(width: int, stores: Sequence[OpenStore], shown: OpenStore, key: str) -> Text:
    """Return the line that lists the open stores as clickable names; empty if only one store is open.

    Each name is followed by its number of alarms, or by a cross if the store cannot be read. If the line is
    too long, the names are shortened, and then the first ones are left out. If there is space, the line ends
    with the `key` that switches to the next store.
    """
    if len(stores) < 2:
        return Text()
    pieces = []
    room = max(width // len(stores) - len("  ▲99 "), _MIN_NAME_CELLS)
    for number, store in enumerate(stores):
        name = (f" {clip_middle(printable(store.name), room)}", clicked(f"app.store({number})"))
        pieces.append(Text.assemble(name, _mark(store), " "))
    place = stores.index(shown)
    pieces[place].stylize("bold reverse")
    while place and sum(each.cell_len + 1 for each in pieces[: place + 1]) > width:
        pieces, place = pieces[1:], place - 1
    text = Text(" ", no_wrap=True, overflow="crop", end="").join(pieces)
    if text.cell_len + len(key) + 8 <= width:
        text.append(f"  {key} ", "bold blue").append("next", clicked("app.next_store"))
    return text


def _mark(store: OpenStore) -> tuple[str, str]:
    if store.unreadable is not None:
        return " ✗", "bold red"
    alarms = store.known_alarms()
    if alarms is None:
        return " ?", "yellow"
    if not alarms:
        return "", ""
    return f" ▲{len(alarms)}", "bold red" if alarms[0].severity is Severity.CRITICAL else "yellow"


_COUNTED: Final = {"leases": "bold yellow", "failures": "bold red", "approvals": "bold yellow"}
"""The views whose tabs carry a count, each with the style of its count."""

_COUNT_CELLS: Final = len(" (99)")
"""The width reserved for a count. A count of three characters also takes one cell of the gap after it."""

_LAYOUTS: Final = ((1, 3), (2, 3), (2, 2), (3, 2))
"""The layouts of the tabs as (number of rows, cells between two tabs). The first one that fits is used."""

_LINES_PER_ROW: Final = 8
"""The terminal's height that each row of tabs needs."""

_HIGH: Final = 20
"""From this terminal height on, in lines, a single row of tabs gets a blank line below it."""


@dataclass(frozen=True, slots=True)
class Tab:
    """One of the views, as the strip of tabs shows it."""

    name: str
    key: str
    label: str
    count: str = ""
    """How many things in the view need attention, in at most three characters."""
    is_empty: bool = False

    @property
    def title(self) -> str:
        """The key, if the view has one, and the label."""
        return f"{self.key} {self.label}".lstrip()


def tabs(
    snapshot: Snapshot | None,
    keymap: Keymap = DEFAULT_KEYMAP,
    judged: Snapshot | None = None,
) -> tuple[Tab, ...]:
    """Return a tab for each view.

    Args:
        snapshot: The newest snapshot, so that a count agrees with its list.
        keymap: The keys of the views.
        judged: The snapshot last checked for problems, which also has the workers and the failed attempts.
    """
    counts: dict[str, str] = {}
    holds: dict[str, object] = {}
    if snapshot is not None:
        totals = shown_totals(snapshot)
        counts = {
            "leases": "99+" if len(snapshot.endangered) > 99 else _count(len(snapshot.endangered)),
            "failures": _count(totals.get("failed", 0), more=not snapshot.counts_exact),
            # Count only questions, which need a person. Most other awaited events are emitted by programs.
            "approvals": _count(snapshot.waiting_questions, more="waiting" in snapshot.truncated),
        }
        holds = {name: name in snapshot.in_use for name in ("state", "audit", "schedules")}
        holds |= {
            "leases": totals.get("running"),
            "sleeping": totals.get("sleeping"),
            "tasks": snapshot.counts,
            "events": "events" in snapshot.in_use or snapshot.waiting,
            "failures": totals.get("failed") or judged is None or _has_failed_attempts(judged),
            "approvals": snapshot.waiting,
            "workers": judged is None or judged.workers or judged.pools,
            "queues": snapshot.counts or snapshot.paused or snapshot.queue_limits,
        }
    return tuple(
        Tab(
            view.name,
            keymap.for_view(view),
            view.label,
            counts.get(view.name, ""),
            not holds.get(view.name, 1),
        )
        for view in VIEW_SPECS
    )


@lru_cache(32)
def tab_strip(width: int, height: int, offered: tuple[Tab, ...], active: str) -> Text:
    """Return the clickable tabs, in as few rows as they fit in, with the active tab highlighted.

    A terminal that is too small for them gets only the active tab.
    """
    lines = _in_rows(width, height, offered, active) or [
        _row(tuple(tab for tab in offered if tab.name == active), [1], active)
    ]
    if len(lines) == 1 and height >= _HIGH:
        lines.append(Text())
    return Text("\n", no_wrap=True, overflow="crop", end="").join(lines)


def _has_failed_attempts(judged: Snapshot) -> bool:
    return judged.failure_groups is not None and bool(judged.failure_groups.groups)


def _count(count: int, *, more: bool = False) -> str:
    """Return a count in at most three characters, rounded down."""
    if count < 1_000:
        return f"{count or ''}{'+' if more and 0 < count < 100 else ''}"
    if count < 100_000:
        return f"{count // 1_000}k"
    return f".{count // 100_000}M" if count < 1_000_000 else f"{min(count // 1_000_000, 99)}M"


def _in_rows(width: int, height: int, offered: tuple[Tab, ...], active: str) -> list[Text]:
    """Return the rows of tabs in aligned columns, or nothing if the terminal is too small for all labels."""
    for rows, gap in _LAYOUTS:
        across = -(-len(offered) // rows)
        needs = [cell_len(tab.title) + (_COUNT_CELLS if tab.name in _COUNTED else 0) + gap for tab in offered]
        *starts, end = accumulate((max(needs[column::across]) for column in range(across)), initial=1)
        if width >= end - gap + 1 and (rows == 1 or height >= rows * _LINES_PER_ROW):
            firsts = range(0, len(offered), across)
            return [_row(offered[first : first + across], starts, active) for first in firsts]
    return []


def _row(row: tuple[Tab, ...], starts: list[int], active: str) -> Text:
    line, marked = Text(), (0, 0)
    for tab, start in zip(row, starts, strict=False):
        line.pad_right(start - line.cell_len)
        begin = len(line)
        line.append(
            f"{tab.title} ({tab.count})" if tab.count else tab.title, clicked(f"screen.view('{tab.name}')")
        )
        if tab.name == active:
            marked = begin - 1, len(line) + 1
        elif tab.is_empty:
            line.stylize("bright_black", begin)
        else:
            line.stylize("bold blue", begin, begin + len(tab.key))
            line.stylize(_COUNTED.get(tab.name, ""), begin + len(tab.title))
    line.append(" ")
    line.stylize("bold reverse blue", *marked)
    return line


class WholeRow(Line):
    """Shows the cut cells and the parameters of a table's selected row, in at most a third of the screen."""

    is_wanted = False
    _shown_for: object = None

    def show(self, table: LiveTable[Any] | None) -> None:
        """Show the selected row of `table` if the user has asked for that, and otherwise take no room."""
        self.display = self.is_wanted and table is not None
        if table is None or not self.is_wanted:
            self._shown_for = None
            return
        size = self.screen.size
        lines = self._lines(_texts_of(table), size.width, max(size.height // 3, 1))
        if self._shown_for == (table, size):
            # Keep the height, or the list would jump while the cursor moves.
            lines += [Text()] * (self.text.count("\n") + 1 - len(lines))
        self._shown_for = table, size
        self.put(Text("\n", end="").join(lines))

    def _lines(self, texts: list[tuple[str, str]], width: int, max_lines: int) -> list[Text]:
        indent = max(cell_len(title) for title, _ in texts)
        room = max(width - indent - 5, 2)
        lines = [
            Text.assemble((f" {set_cell_size('' if number else title, indent)}  ", FAINT), line)
            for title, text in texts
            for number, line in enumerate(Text(text[: 2 * room * max_lines]).wrap(self.app.console, room))
        ]
        if len(lines) > max_lines:
            lines[max_lines - 1].append("…")
        return lines[:max_lines]


def _texts_of(table: LiveTable[Any]) -> list[tuple[str, str]]:
    """Return the titles and texts to show for a table's selected row."""
    texts = table.cut_cells()
    # A cell has only the beginnings of some parameters, however wide its column is.
    stored = getattr(table.record, "params", None)
    params = printable(text_without_notes(stored)) if isinstance(stored, str) else "null"
    if params not in ("null", "{}", *(text for _, text in texts)):
        texts.append(("PARAMS", params))
    return texts or [("", "Nothing is cut in this row.")]
