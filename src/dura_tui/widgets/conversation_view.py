"""A task's messages and streams, whose end stays in sight."""

from __future__ import annotations

from dura.presentation.cells import Cell, plain
from dura.presentation.task.conversation import INDENT
from dura_tui.widgets.log_view import TailView
from dura_tui.widgets.text_view import wrap


class ConversationView(TailView):
    """Lines that may change anywhere, since items are withdrawn and messages are read."""

    def follow(self, lines: list[Cell]) -> None:
        """Show the conversation as it is now."""
        if lines != self._lines:
            follows = self.follows
            self.replace_lines(lines)
            if follows:
                self.to_end()

    def broken(self, line: Cell, width: int) -> list[Cell]:
        """All parts of a long line are indented."""
        if not plain(line).startswith(INDENT):
            return wrap(line, width)
        (text, style), *rest = line
        parts = wrap(((text.removeprefix(INDENT), style), *rest), max(width - len(INDENT), 1))
        return [((INDENT, ""), *part) for part in parts]
