"""The list from which something is chosen in a dialog."""

from __future__ import annotations

from rich.segment import Segment
from rich.style import Style
from textual.strip import Strip
from textual.widgets import OptionList


class Menu(OptionList):
    """A list of plain texts. Its selected row has one foreground colour, whichever colours its text has elsewhere."""

    def __init__(self, *choices: str, id: str) -> None:  # noqa: A002
        super().__init__(*choices, id=id, compact=True, markup=False)

    def render_line(self, y: int) -> Strip:
        line = super().render_line(y)
        if not any(style and style.meta.get("option", -1) == self.highlighted for _, style, _ in line):
            return line
        selected = self.get_component_rich_style("option-list--option-highlighted")
        return Strip(Segment.apply_style(line, post_style=Style(color=selected.color)), line.cell_length)
