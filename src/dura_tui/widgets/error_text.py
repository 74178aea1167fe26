"""The error of a task in short: type and message, the line of code that raised it, and the step."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from textual.widgets import Static

from dura.presentation.cells import EMPTY
from dura.presentation.error import error_lines
from dura.presentation.printing import lines
from dura.records import TaskDetail
from dura_tui.widgets.text_view import wrap

_MESSAGE_LINES: Final = 3
"""Maximum number of lines for type and message."""


class ErrorText(Static):
    """Hidden as long as there is no error."""

    def put(self, detail: TaskDetail | None, now: datetime, width: int) -> None:
        """Show the error of a task in so many columns."""
        headline, *rest = (detail and error_lines(detail, now)) or [EMPTY]
        self.display = bool(headline)
        if headline:
            shown = wrap(headline, max(width - 2, 20))[:_MESSAGE_LINES]
            self.update(lines([((" ", ""), *line) for line in (*shown, *rest)]))
