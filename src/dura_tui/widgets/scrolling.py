"""The base class of the scrolling widgets that render only their visible lines."""

from __future__ import annotations

from rich.style import Style
from textual.geometry import Region, Size
from textual.scroll_view import ScrollView
from textual.strip import Strip


class ScrolledLines(ScrollView):
    """A scroll view that caches its style per repaint, and works around two faults of Textual's scroll bar."""

    _frame = Style(), 0
    """The base style and the content width, cached by `render_lines` for `render_line`."""

    def render_lines(self, crop: Region) -> list[Strip]:
        """Look up the style and the width once for all lines, since Textual works them out anew each time."""
        self._frame = self.rich_style, self.scrollable_content_region.width
        return super().render_lines(crop)

    def watch_show_vertical_scrollbar(self, shown: bool) -> None:
        """Move the bar to the present position, since Textual does not move a bar that is hidden."""
        if shown:
            self.vertical_scrollbar.position = self.scroll_y

    def watch_virtual_size(self, size: Size) -> None:
        """Hide the scroll bar if the lines now fit exactly. Textual does not notice that case, and would keep it."""
        if size.height == self.container_size.height:
            self.show_vertical_scrollbar = False
