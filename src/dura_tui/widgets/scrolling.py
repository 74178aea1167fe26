"""The base of the widgets that draw only the lines in sight."""

from __future__ import annotations

from rich.style import Style
from textual.geometry import Region, Size
from textual.scroll_view import ScrollView
from textual.strip import Strip


class ScrolledLines(ScrollView):
    """A scroll view whose scroll bar is in the right place when it appears."""

    _frame = Style(), 0
    """The style and the width in which lines are drawn."""

    def render_lines(self, crop: Region) -> list[Strip]:
        """Look up the style and the width once for all lines, since Textual works them out anew each time."""
        self._frame = self.rich_style, self.scrollable_content_region.width
        return super().render_lines(crop)

    def watch_show_vertical_scrollbar(self, shown: bool) -> None:
        """Move the bar to the present position, since Textual does not move a bar that is hidden."""
        if shown:
            self.vertical_scrollbar.position = self.scroll_y

    def watch_virtual_size(self, size: Size) -> None:
        """Remove the bar if the lines now fit exactly. Textual takes that for no change, and would keep it."""
        if size.height == self.container_size.height:
            self.show_vertical_scrollbar = False
