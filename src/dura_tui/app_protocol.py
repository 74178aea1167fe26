"""The interface through which screens, views and dialogs use the app without importing `DuraApp`."""

from datetime import datetime
from typing import Any, Protocol, cast

from textual.app import App
from textual.widget import Widget

from dura.redaction import Redaction
from dura_tui.actions.writer import Operator
from dura_tui.background_reader import OpenStore
from dura_tui.settings.bookmarks import Bookmark
from dura_tui.settings.config import Settings
from dura_tui.settings.keys import Keymap
from dura_tui.terminal.typeahead import Burst
from dura_tui.widgets.title_and_footer import Freshness


class RunningApp(Protocol):
    """The members of `DuraApp` that screens, views and dialogs may use. `DuraApp` documents them."""

    settings: Settings
    keymap: Keymap
    redaction: Redaction | None
    demo: bool
    start: Bookmark
    stores: list[OpenStore]
    store: OpenStore
    burst: Burst

    @property
    def operator(self) -> Operator: ...
    @property
    def has_data(self) -> bool: ...
    def now(self) -> datetime: ...
    def freshness(self) -> Freshness: ...
    def begin(self, store: OpenStore) -> None: ...
    def read_rest(self) -> None: ...
    async def ready(self) -> None: ...
    def want_changed(self) -> None: ...
    def start_drawing(self) -> None: ...
    def draw_anew(self) -> None: ...
    def next_theme(self) -> None: ...


def dura_app(widget: Widget) -> RunningApp:
    """The app that a widget is in."""
    return cast("RunningApp", widget.app)


def size_classes(app: App[Any]) -> list[str]:
    """The classes that Textual will give a screen for the terminal's width and height."""
    axes = zip(app.size, (app.HORIZONTAL_BREAKPOINTS, app.VERTICAL_BREAKPOINTS), strict=True)
    return [[name for least, name in points if least <= length][-1] for length, points in axes if points]
