"""The signs of problems around every view: the severity in the title, and the line that names the open stores."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from rich.cells import cell_len
from rich.style import Style
from rich.text import Text

from dura.presentation.problems.problem import Problem, Severity
from dura_tui import format as fmt

if TYPE_CHECKING:
    from dura_tui.reading.open_store import OpenStore

_LEAST_NAME: Final = 6
"""Cells that a name keeps when there is no room for all."""


def severity_badge(alarms: Sequence[Problem] | None) -> tuple[str, str]:
    """The worst severity of these alarms, by sign and word, and its style. None stands for alarms that are not known."""
    if alarms is None:
        return "? unchecked", "yellow"
    if not alarms:
        return "no alarm", "none"
    if alarms[0].severity is Severity.CRITICAL:
        return " ■ critical ", "bold reverse red"
    return "▲ warning", "bold yellow"


def store_line(width: int, stores: Sequence[OpenStore], shown: OpenStore, key: str) -> Text:
    """Every store by name, with the number of its problems, or a cross if it cannot be read; nothing if there is only one.

    Each is clickable. If there is no room for all, the names are cut, and then the first ones are left out.
    If there is room, the line ends with the `key` that goes to the next store.
    """
    if len(stores) < 2:
        return Text()
    marks = [_mark(store) for store in stores]
    names = [fmt.printable(store.name) for store in stores]
    room = width - sum(len(mark) + 3 for mark, _ in marks)
    longest = max(map(cell_len, names), default=0)
    while longest > _LEAST_NAME and sum(min(cell_len(name), longest) for name in names) > room:
        longest -= 1
    text = Text(no_wrap=True, overflow="crop", end="")
    for number, (store, name, (mark, style)) in enumerate(zip(stores, names, marks, strict=True)):
        link = Style(meta={"@click": f"app.store({number})"})
        piece = Text(end="")
        piece.append(f" {fmt.clip_middle(name, longest)}", link)
        piece.append(mark, style)
        piece.append(" ")
        if store is shown:
            piece.stylize("bold reverse")
            # The end of the line is cut if there is no room, so begin late enough to show this one.
            excess = cell_len(text.plain) + cell_len(piece.plain) - width
            if excess > 0:
                text = text[excess:]
        text.append_text(piece)
        text.append(" ")
    if cell_len(text.plain) + len(key) + 7 <= width:
        text.append(f" {key} ", "bold blue")
        text.append("next", Style(meta={"@click": "app.next_store"}))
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
