"""The base of the widgets that draw only the lines in sight."""

from __future__ import annotations

from textual.scroll_view import ScrollView


class ScrolledLines(ScrollView):
    """A scroll view whose scroll bar is in the right place when it appears."""

    def watch_show_vertical_scrollbar(self, shown: bool) -> None:
        """Move the bar to the present position, since Textual does not move a bar that is hidden."""
        if shown:
            self.vertical_scrollbar.position = self.scroll_y
