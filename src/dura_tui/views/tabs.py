"""Draws the strip of tabs, with one tab per view.

A tab's position depends only on the size of the terminal, so tabs do not move when a count or the active view
changes.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate
from typing import Final

from rich.cells import cell_len
from rich.style import Style
from rich.text import Text

from dura.records import Snapshot
from dura_tui.settings.keys import DEFAULT_KEYMAP, Keymap
from dura_tui.settings.view_specs import VIEW_SPECS
from dura_tui.widgets.bars import clicked

_COUNTED: Final = {"leases": "bold yellow", "failures": "bold red", "approvals": "bold yellow"}
"""The views whose tabs carry a count, each with the style of its count."""

_COUNT_CELLS: Final = len(" (99)")
"""The width reserved for a count. A count of three characters also takes one cell of the gap after it."""

_LAYOUTS: Final = ((1, 3), (2, 3), (2, 2), (3, 2), (1, 2), (1, 1), (2, 1), (3, 1))
"""The layouts of the tabs as (number of rows, cells between two tabs). The first one that fits is used.

Another row is better than a narrow gap, so the later layouts are only for a terminal that is too low for that.
"""

_MIN_SCREEN_LINES: Final = {1: 0, 2: 16, 3: 24}
"""The minimum height of the terminal for each number of rows."""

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
        totals = snapshot.totals()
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
    """Return the clickable tabs, in as few rows as they fit in, with the active tab highlighted."""
    lines = _in_rows(width, height, offered, active) or [_keys_only(offered, active)]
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
        # With a gap of only one cell, a long count cannot extend into the gap, so it gets one more cell.
        reserved = _COUNT_CELLS + (gap == 1)
        needs = [cell_len(tab.title) + (reserved if tab.name in _COUNTED else 0) + gap for tab in offered]
        *starts, end = accumulate((max(needs[column::across]) for column in range(across)), initial=1)
        if width >= end - gap + 1 and height >= _MIN_SCREEN_LINES[rows]:
            firsts = range(0, len(offered), across)
            return [_row(offered[first : first + across], starts, active) for first in firsts]
    return []


def _row(row: tuple[Tab, ...], starts: list[int], active: str) -> Text:
    line, marked = Text(), (0, 0)
    for tab, start in zip(row, starts, strict=False):
        line.pad_right(start - line.cell_len)
        begin = len(line)
        line.append(f"{tab.title} ({tab.count})" if tab.count else tab.title, _link(tab))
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


def _keys_only(offered: tuple[Tab, ...], active: str) -> Text:
    """Return the strip for a small terminal: only the key of each view, and then the active view's label.

    A key is coloured if its view has a count that needs attention.
    """
    line = Text(" ")
    for tab in offered:
        style = _COUNTED[tab.name] if tab.count else "bright_black" if tab.is_empty else "blue"
        line.append(tab.key or "·", _link(tab))
        line.stylize("bold reverse blue" if tab.name == active else style, -len(tab.key or "·"))
        line.append(" ")
    tab = next(tab for tab in offered if tab.name == active)
    line.append(f" {tab.label} ({tab.count})" if tab.count else f" {tab.label}", "bold")
    return line


def _link(tab: Tab) -> Style:
    return clicked(f"screen.view('{tab.name}')")
