"""Saved filters: choose one, delete one, save the present one under a name."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.events import Key
from textual.widgets import Input, OptionList
from textual.widgets.option_list import Option

from dura_tui import format as fmt
from dura_tui.dialogs.dialog import Dialog, Paragraph
from dura_tui.settings import saved
from dura_tui.settings.bookmark import Bookmark
from dura_tui.settings.saved import LONGEST_NAME, SavedFiltersError
from dura_tui.widgets.entry import Entry


class SavedDialog(Dialog[Bookmark]):
    """Returns the filter that was chosen."""

    heading = "Saved filters"

    def __init__(self, path: Path, present: Bookmark | None) -> None:
        """Offer the saved filters, and to save `present` if the view has a filter or an order."""
        super().__init__()
        self._path = path
        self._present = present
        self._kept: tuple[Bookmark, ...] = ()
        self._confirm = ""
        """The name of a filter that the same key, pressed again, deletes or replaces."""
        self._list = OptionList(id="saved", compact=True, markup=False)
        self._message = Paragraph(id="message")
        self._entry = Entry(placeholder="a name for it", id="name", compact=True, max_length=LONGEST_NAME)
        self._foot = Paragraph(classes="foot")

    def body(self) -> ComposeResult:
        yield self._list
        yield self._message
        yield self._entry
        yield self._foot

    def on_mount(self) -> None:
        self._fill()

    def _fill(self, marked: int = 0) -> None:
        damaged = ""
        try:
            self._kept = saved.load(self._path)
        except SavedFiltersError as error:
            self._kept, damaged = (), str(error)
        self._list.clear_options()
        self._list.add_options([Option(_line(kept), id=str(place)) for place, kept in enumerate(self._kept)])
        self._list.display = bool(self._kept)
        self._entry.display = self._present is not None and not damaged
        if damaged:
            self._tell(damaged, "red")
        elif self._present is not None:
            self._tell(f"keep the present one: {_words(self._present)}")
        elif not self._kept:
            self._tell("none yet: filter or sort a list, then come here to keep that")
        else:
            self._tell("")
        self._foot.update(self._keys())
        if self._kept:
            self._list.highlighted = min(marked, len(self._kept) - 1)
            self._list.focus()
        elif self._entry.display:
            self._entry.focus()

    def _keys(self) -> str:
        keys = ["enter shows it · d deletes it"] * bool(self._kept)
        keys += ["tab to the name, enter keeps it"] * bool(self._entry.display)
        return " · ".join([*keys, "esc leaves"])

    def _tell(self, text: str, style: str = "") -> None:
        self._message.update(Text(fmt.printable(text), style))
        self._message.display = bool(text)

    def on_key(self, event: Key) -> None:
        """`d`, and `d` again, deletes the marked filter."""
        place = self._list.highlighted
        if event.character != "d" or not self._list.has_focus or place is None:
            self._confirm = "" if self._list.has_focus else self._confirm
            return
        event.stop()
        name = self._kept[place].name
        if self._confirm != name:
            self._confirm = name
            self._tell(f"d again deletes {name!r}", "yellow")
            return
        self._confirm = ""
        try:
            saved.delete(self._path, name)
        except SavedFiltersError as error:
            self._tell(str(error), "red")
            return
        self._fill(place)

    @on(Input.Submitted)
    def _keep(self, event: Input.Submitted) -> None:
        event.stop()
        name = " ".join(event.value.split())
        if not name or self._present is None:
            return
        if self._confirm != name and any(kept.name == name for kept in self._kept):
            self._confirm = name
            self._tell(f"{name!r} exists: enter again replaces it", "yellow")
            return
        self._confirm = ""
        try:
            saved.save(self._path, replace(self._present, name=name))
        except SavedFiltersError as error:
            self._tell(str(error), "red")
            return
        self.app.notify(f"kept: {fmt.printable(name)}", markup=False, timeout=3)
        self.dismiss(None)

    @on(OptionList.OptionSelected)
    def _chosen(self, event: OptionList.OptionSelected) -> None:
        event.stop()
        self.dismiss(self._kept[int(event.option_id or 0)])


def _words(bookmark: Bookmark) -> str:
    sort = f"sort {bookmark.sort}" if bookmark.sort else ""
    return " ".join(part for part in (f"{bookmark.view}:", bookmark.filter, sort) if part)


def _line(kept: Bookmark) -> Text:
    text = Text(no_wrap=True, overflow="ellipsis")
    text.append(fmt.printable(kept.name), "bold")
    text.append(f"  {fmt.printable(_words(kept))}", "bright_black")
    return text
