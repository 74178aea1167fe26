"""What all dialogs share: a box over the view, which can have more read from the store while it is open."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import ClassVar, Final, TypeVar

from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Vertical
from textual.message import Message
from textual.screen import ModalScreen
from textual.visual import VisualType
from textual.widgets import Button, Static

from dura.records import Snapshot, Want
from dura_tui.running_app import dura_app
from dura_tui.settings.keys import NEXT_STORE

Result = TypeVar("Result")
Next = TypeVar("Next")


class DialogButton(Button):
    """A button that Enter always presses."""

    def action_press(self) -> None:
        """Press it, even right after another press.

        Textual ignores presses for a moment, so that a double click counts once. Keys need no such pause: the app handles one at a time,
        and a refused action may be tried again quickly.
        """
        self.press()


class Dialog(ModalScreen[Result]):
    """A box over the view."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape", "leave", "cancel", show=False),
        Binding(NEXT_STORE.keys, NEXT_STORE.action, show=False, id=NEXT_STORE.id),
    ]

    heading = ""
    """The words in the box's upper edge."""

    class WantChanged(Message):
        """The dialog needs something else from the store."""

    def __init__(self) -> None:
        super().__init__()
        self.store: Final = dura_app(self).store
        """The store that it is about, even if another one is shown later."""

    def compose(self) -> ComposeResult:
        """A titled box around `body`."""
        with Vertical(classes="box") as box:
            name = self.store.name
            box.border_title = Text(f"{name} · {self.heading}" if name else self.heading)
            yield from self.body()

    def body(self) -> ComposeResult:
        yield from ()

    def wants(self, want: Want) -> Want:
        """Add what must be read while this dialog is open to what the view below wants."""
        return want

    def show(self, snapshot: Snapshot, now: datetime) -> None:
        """Take a snapshot that answers `wants`."""

    def on_mount(self) -> None:
        self.post_message(self.WantChanged())

    def open_over(self, dialog: Dialog[Next], closed: Callable[[Next | None], None]) -> None:
        """Show another dialog in place of this one until it closes, since two boxes on top of each other look like one."""
        box, focused = self.query_one(".box"), self.focused
        box.visible = False

        def back(result: Next | None) -> None:
            box.visible = True
            self.set_focus(focused, scroll_visible=False)
            closed(result)

        self.app.push_screen(dialog, back)

    def action_leave(self) -> None:
        self.dismiss(None)

    @on(Button.Pressed, "#no")
    def _pressed_no(self) -> None:
        self.action_leave()


class Paragraph(Static):
    """Text in a dialog. Only when it has changed is the dialog laid out again, which draws the whole screen."""

    def update(self, content: VisualType = "", *, layout: bool = True) -> None:
        """Show another text."""
        if content != self.content:
            super().update(content, layout=layout)


def put(line: Paragraph, text: Text) -> None:
    """Show a text; an empty one takes no room."""
    line.update(text)
    line.display = bool(text)
