"""The log of a run, which follows what is written, as `tail -f` does. When you scroll up, it stops following."""

from __future__ import annotations

from typing import Final

from rich.text import Text

from dura.presentation.cells import FAINT, cell
from dura.presentation.task.journal import added, log_lines
from dura_tui.widgets.text_view import TextView

_MOST_LINES: Final = 5_000
"""Maximum number of lines that the view keeps after the store has dropped them."""


class TailView(TextView):
    """Lines whose end stays in sight until the user scrolls up."""

    follows = True
    """Whether the end stays in sight."""
    _title = _told = ""

    def clear(self) -> None:
        """Forget everything."""
        self.follows = True
        if self._lines:
            self.replace_lines([])

    def to_end(self) -> None:
        """Show the end, and follow it."""
        self.follows = True
        self.scroll_to(y=self.max_scroll_y, animate=False, force=True, immediate=True)

    def watch_scroll_y(self, old_value: float, new_value: float) -> None:
        """Stop following when the user scrolls up, and continue when they return to the end."""
        super().watch_scroll_y(old_value, new_value)
        self.follows = new_value >= self.max_scroll_y
        self.show_title(self._title)

    def show_title(self, title: str) -> None:
        """Say above the lines what they are."""
        self._title = title
        told = ", ".join(
            filter(None, (title, "" if self.follows else "scrolled up: go to the end to follow"))
        )
        if told != self._told:
            self._told, self.border_title = told, Text(told) if told else None

    def on_resize(self) -> None:
        """Wrap the lines again, and stay at the end."""
        follows = self.follows
        super().on_resize()
        if follows:
            self.to_end()


class LogView(TailView):
    """A log that grows at its end. The store keeps only its last part; this view also keeps the lines that it has shown before."""

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._run_id = ""
        self._log = ""

    def clear(self) -> None:
        """Forget everything."""
        self._run_id = self._log = ""
        super().clear()

    def follow(self, run_id: str, log: str, *, empty: str = "") -> None:
        """Show the log of a run as it is now, or the text `empty` if it has none. Another run is shown from its end."""
        if (run_id, log) == (self._run_id, self._log):
            return
        new = added(self._log, log) if run_id == self._run_id and self._log else None
        follows = self.follows or run_id != self._run_id
        self._run_id, self._log = run_id, log
        if new is None or (follows and self.line_count > _MOST_LINES):
            self.replace_lines(log_lines(log) if log else [cell(empty, FAINT)])
        else:
            self.add_lines(log_lines(new))
        if follows:
            self.to_end()
