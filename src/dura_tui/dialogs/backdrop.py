"""The dimmed view around a dialog."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Any, Final, Self, TypeVar, cast

from rich.color import Color, blend_rgb
from rich.color_triplet import ColorTriplet
from rich.segment import Segment
from rich.style import Style
from rich.terminal_theme import TerminalTheme
from textual.color import TRANSPARENT
from textual.events import ScreenResume
from textual.geometry import Region
from textual.renderables.background_screen import BackgroundScreen
from textual.screen import ModalScreen
from textual.strip import Strip

Result = TypeVar("Result")

_FADE: Final = 0.6
"""How far the colours of the view move towards the background."""


class Backdrop(ModalScreen[Result]):
    """A modal screen that shows the main screen dimmed.

    Textual would do that too, but it renders the view and mixes its colours anew for each layout of the dialog.
    That would take most of the time in which a dialog opens.
    """

    _view: list[Strip] | None = None
    """The dimmed lines of the main screen; None if it has changed since."""

    def refresh(self, *regions: Region, **options: Any) -> Self:
        """Textual passes regions when the screen below has changed there.

        A single column is a scrollbar, which Textual draws again after each layout, although the view stands still.
        """
        if any(region.width > 1 for region in regions):
            self._view = None
        return super().refresh(*regions, **options)

    def on_screen_resume(self, event: ScreenResume) -> None:
        """A screen that has no size yet was styled just now, so Textual need not do that again."""
        event.refresh_styles &= bool(self.outer_size)
        self._view = None

    def render_lines(self, crop: Region) -> list[Strip]:
        if self._view is None:
            console, palette = self.app.console, self.app.ansi_theme
            ground = ColorTriplet(*self.styles.background.rgb)
            view = BackgroundScreen(self.app.screen_stack[0], TRANSPARENT).__rich_console__(
                console, console.options
            )
            self._view = [
                Strip([Segment(text, _dimmed(style, palette, ground)) for text, style, _ in line])
                for line in Segment.split_lines(cast("Iterable[Segment]", view))
            ]
        # While the terminal changes its size, the view may be smaller than this screen.
        lines = (self._view[y] if y < len(self._view) else Strip([]) for y in crop.line_range)
        return [line.crop_extend(crop.x, crop.right, Style()) for line in lines]


@lru_cache(1024)
def _dimmed(style: Style | None, palette: TerminalTheme, ground: ColorTriplet) -> Style:
    def faded(colour: Color | None) -> Color | None:
        return colour and Color.from_triplet(blend_rgb(colour.get_truecolor(palette), ground, _FADE))

    return style + Style.from_color(faded(style.color), faded(style.bgcolor)) if style else Style()
