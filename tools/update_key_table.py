"""Updates the table of keys in docs/monitor.md: `make reference`."""

import re
from pathlib import Path

from dura_tui.settings.keys import FIXED, grouped

PAGE = Path(__file__).parents[1] / "docs" / "monitor.md"
BEGIN, END = "<!-- keys: written by tools/update_key_table.py -->", "<!-- end of keys -->"


def table() -> str:
    """Every key, by group, with its name in the settings. The monitor's help screen says what each does."""
    rows = [(group, ", ".join(f"`{key.shown}` {key.id}" for key in keys)) for group, keys in grouped()]
    rows.append(("Fixed", ", ".join(f"`{shown}`" for shown, _ in FIXED)))
    return "\n".join(
        ["| Group | Keys |", "| --- | --- |", *(f"| {group} | {keys} |" for group, keys in rows)]
    )


def with_table(page: str) -> str:
    """Replace the table between the two marks."""
    return re.sub(
        f"{re.escape(BEGIN)}.*{re.escape(END)}",
        lambda _: f"{BEGIN}\n\n{table()}\n\n{END}",
        page,
        flags=re.DOTALL,
    )


if __name__ == "__main__":
    PAGE.write_text(with_table(PAGE.read_text("utf-8")), "utf-8")
