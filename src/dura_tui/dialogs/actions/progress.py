"""The progress of an action on many targets, and the report at its end."""

from threading import Event, Thread
from typing import ClassVar

from textual.app import ComposeResult
from textual.binding import Binding, BindingType

from dura.base.text.display import number, plural
from dura.monitor.format.cells import Cell, cell
from dura.monitor.format.format_values import bar
from dura.monitor.format.print_tables import to_text
from dura_tui.actions.bulk import BulkOrder, Reason, Tally, carry_out_all
from dura_tui.actions.registry import ACTIONS
from dura_tui.background_reader import BulkProgress
from dura_tui.dialogs.dialog import Dialog, Paragraph
from dura_tui.terminal.typeahead import READ_SECONDS
from dura_tui.widgets.text_view import TextView

_BAR_CELLS = 40


class ProgressDialog(Dialog[bool]):
    """Runs a bulk action and shows its progress. The result is False if an error ended the action early.

    The dialog closes by itself unless it has something to report. Escape stops the action, and a second
    Escape closes the report.
    """

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("s", "stop", show=False),
        Binding("enter,q", "close", show=False),
    ]

    def __init__(self, order: BulkOrder) -> None:
        super().__init__()
        action = ACTIONS[order.action]
        self.heading = f"{action.label.capitalize()}: {plural(order.total, action.thing)}"
        self._order = order
        self._stop = Event()
        self._tally = Tally(order.action, order.total)
        self._bar, self._counts = Paragraph(id="bar"), Paragraph()
        self._report = TextView(id="report")

    @property
    def holds_keys_for(self) -> float:
        return 0.0 if self._tally.ended else READ_SECONDS

    def body(self) -> ComposeResult:
        yield self._bar
        yield self._counts
        yield self._report

    def on_mount(self) -> None:
        self._report.focus()
        self.watch(self._report, "show_vertical_scrollbar", self.on_resize, init=False)
        self.show_tally(self._tally)
        Thread(target=self._carry_out, name=f"dura-tui-{self._order.action}-many", daemon=True).start()

    def _carry_out(self) -> None:
        store, running = self.store, self.app
        carry_out_all(
            store.operator,
            self._order,
            progress=lambda tally: store.post(BulkProgress(tally, self.show_tally)),
            stopped=lambda: self._stop.is_set() or not running.is_running,
        )

    def on_resize(self) -> None:
        self.show_tally(self._tally)

    def show_tally(self, tally: Tally) -> None:
        self._tally = tally
        if tally.is_flawless and self.app.screen is self:
            self.close_by_itself(True)
            return
        drawn = bar(tally.done, tally.total, min(_BAR_CELLS, max(self.size.width - 30, 8)))
        done = f" {number(tally.done)} of {number(tally.total)}"
        self._bar.update(to_text(((drawn, "blue"), (done, "bold"))))
        self._counts.update(to_text(cell(tally.line, "bold red" if tally.trouble else "")))
        self._report.display = bool(tally.reasons)
        self._report.show_lines([line for reason in tally.reasons for line in _lines(reason)])
        if tally.ended:
            self.box.show_keys("esc close", "↑↓ scroll" if self._report.show_vertical_scrollbar else "")
        else:
            self.box.show_keys("stopping …" if self._stop.is_set() else "esc stop (changes so far are kept)")

    def action_stop(self) -> None:
        """Stop the bulk action after the current target."""
        if not self._tally.ended:
            self._stop.set()
            self.show_tally(self._tally)

    def action_close(self) -> None:
        if self._tally.ended:
            self.dismiss(not self._tally.trouble)

    def action_leave(self) -> None:
        self.action_close() if self._tally.ended else self.action_stop()


def _lines(reason: Reason) -> list[Cell]:
    word, style = ("skipped", "yellow") if reason.moved else ("refused", "red")
    if reason.warns:
        word, style = "warning for", "bold yellow"
    more = reason.count - len(reason.named)
    named = ", ".join(reason.named) + (f" and {number(more)} more" if more else "")
    return [
        ((f"{word} ", style), (number(reason.count), "bold"), (f": {reason.text}", "")),
        cell(f"  {named}", "bright_black"),
    ]
