"""The dialog in which the user applies or deletes a saved filter, or saves the current filter."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.events import Key
from textual.widgets import Input, OptionList
from textual.widgets.option_list import Option

from dura.base.text.display import printable
from dura.monitor.format.cells import FAINT
from dura.monitor.format.print_tables import to_text
from dura_tui.dialogs.dialog import Dialog, Menu, Paragraph, put
from dura_tui.settings import bookmarks
from dura_tui.settings.bookmarks import MAX_NAME_CHARS, Bookmark, SavedFiltersError
from dura_tui.widgets.inputs import Entry


class SavedDialog(Dialog[Bookmark]):
    """A dialog that lists the saved filters. Its result is the filter that the user chose."""

    heading = "Saved filters"

    def __init__(self, path: Path, present: Bookmark | None) -> None:
        """List the filters saved in `path`. If `present`, the view's current filter, is given, offer to save it."""
        super().__init__()
        self._path = path
        self._present = present
        self._kept: tuple[Bookmark, ...] = ()
        self._asked: Callable[[], None] | None = None
        """The callback that `y` runs while the dialog asks whether to delete or replace a filter."""
        self._list = Menu(id="saved")
        self._message = Paragraph(id="message")
        self._entry = Entry(
            placeholder="a name for this filter", id="name", compact=True, max_length=MAX_NAME_CHARS
        )

    def body(self) -> ComposeResult:
        yield self._list
        yield self._message
        yield self._entry

    def on_mount(self) -> None:
        self._fill()

    def _fill(self, marked: int = 0) -> None:
        damaged = ""
        try:
            self._kept = bookmarks.load(self._path)
        except SavedFiltersError as error:
            self._kept, damaged = (), str(error)
        self._list.clear_options()
        lines = [_line(kept) for kept in self._kept]
        self.make_room(max((line.cell_len for line in lines), default=0))
        self._list.add_options([Option(line, id=str(place)) for place, line in enumerate(lines)])
        self._list.display = bool(self._kept)
        self._entry.display = self._present is not None and not damaged
        if damaged:
            self._tell(damaged, "red")
        elif self._present is not None:
            self._tell(f"save this filter: {_words(self._present)}")
        elif not self._kept:
            self._tell("No saved filters yet. Filter or sort a list, then save it here.")
        else:
            self._tell("")
        self._show_keys()
        if self._kept:
            self._list.highlighted = min(marked, len(self._kept) - 1)
            self._list.focus()
        elif self._entry.display:
            self._entry.focus()

    def _show_keys(self) -> None:
        if self._entry.has_focus:
            self.box.show_keys("enter save", "tab list" if self._kept else "", "esc back")
        else:
            in_list = ("enter show", "d delete") if self._kept else ()
            self.box.show_keys(*in_list, "tab save current filter" if self._entry.display else "", "esc back")

    def _tell(self, text: str, style: str = "") -> None:
        put(self._message, Text.assemble((printable(text), style)))

    def _ask(self, question: str, verb: str, then: Callable[[], None]) -> None:
        """Show a question, and call `then` if the user presses `y`.

        No widget has the focus meanwhile, since the name field would take the `y` as text.
        """
        self._asked = then
        self.set_focus(None)
        self._tell(question, "yellow")
        self.box.show_keys(f"y {verb}", "esc back")

    def on_descendant_focus(self) -> None:
        """Withdraw a pending question if the user clicks the list or the name field, and update the key hints."""
        if self._asked is not None and self.focused is not None:
            self._asked = None
            self._tell("")
        if self._asked is None:
            self._show_keys()

    def on_key(self, event: Key) -> None:
        """Handle the answer to a pending question, or `d`, which asks whether to delete the selected filter."""
        place = self._list.highlighted
        if self._asked is not None:
            event.stop()
            event.prevent_default()
            confirmed, self._asked = self._asked, None
            self._fill(place or 0)
            if event.key == "y":
                confirmed()
        elif event.key == "d" and self._list.has_focus and place is not None:
            event.stop()
            name = self._kept[place].name
            self._ask(f"Delete {name!r}?", "delete", partial(self._delete, name, place))

    def _delete(self, name: str, place: int) -> None:
        try:
            bookmarks.delete(self._path, name)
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
        bookmark = replace(self._present, name=name)
        if any(kept.name == name for kept in self._kept):
            self._ask(f"{name!r} exists. Replace it?", "replace", partial(self._save, bookmark))
        else:
            self._save(bookmark)

    def _save(self, bookmark: Bookmark) -> None:
        try:
            bookmarks.save(self._path, bookmark)
        except SavedFiltersError as error:
            self._tell(str(error), "red")
            return
        self.app.notify(f"saved the filter {printable(bookmark.name)}", markup=False, timeout=3)
        self.dismiss(None)

    @on(OptionList.OptionSelected)
    def _chosen(self, event: OptionList.OptionSelected) -> None:
        event.stop()
        self.dismiss(self._kept[int(event.option_id or 0)])


def _words(bookmark: Bookmark) -> str:
    sort = f"sort {bookmark.sort}" if bookmark.sort else ""
    return " ".join(part for part in (f"{bookmark.view}:", bookmark.filter, sort) if part)


def _line(kept: Bookmark) -> Text:
    return to_text(((printable(kept.name), "bold"), (f"  {printable(_words(kept))}", FAINT)))
