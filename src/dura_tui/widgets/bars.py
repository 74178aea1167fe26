"""The bars around a view: the title line, the result of the last action, and the key line.

The key line lists the keys that currently apply. Each bar is repainted only when its text has changed.
"""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import lru_cache
from pathlib import PurePath
from typing import Final

from rich.cells import cell_len
from rich.style import Style
from rich.text import Text
from textual.widget import Widget

from dura.base.shown_time import time_of_day
from dura_tui import format as fmt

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
            return f"{word} {fmt.whole_duration(age)}", style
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
    shown = fmt.clip_middle(path, cells)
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
    seen = f"The data shown is from {fmt.ago(freshness.taken_at, now)} ago. " if freshness.taken_at else ""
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
