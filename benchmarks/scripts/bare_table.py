"""Textual's own table with 200 rows and nothing around it, as the measure for a move of the monitor's cursor."""

from textual.app import App, ComposeResult
from textual.widgets import DataTable


class BareTable(App[None]):
    def compose(self) -> ComposeResult:
        table = DataTable[str](cursor_type="row")
        table.add_columns("STATE", "TASK", "ID", "STEPS", "NEXT", "AGE")
        # The benchmark takes `● live` for the sign that the first screen is there.
        table.add_rows(
            ("● live", f"import_row {row}", f"{row:08x}", "2/3", "ended", "1m") for row in range(200)
        )
        yield table


if __name__ == "__main__":
    BareTable().run()
