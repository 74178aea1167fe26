"""Handles Ctrl-Z: the monitor restores the terminal and suspends itself once it has no open transaction."""

import sys
from collections.abc import Callable
from typing import ClassVar, Final

from textual.actions import SkipAction
from textual.app import App
from textual.binding import Binding, BindingType
from textual.message import Message

from dura.base.system.processes.terminal import has_job_control
from dura_tui.terminal.open_transaction_count import STORE_USES

_PATIENCE_SECONDS: Final = 3.0
"""Seconds to wait for running reads and actions to end before the monitor refuses to suspend."""


class SuspendingApp(App[None]):
    """An app that Ctrl-Z and SIGTSTP suspend."""

    # Without priority, the key would not reach the app from a dialog.
    BINDINGS: ClassVar[list[BindingType]] = [Binding("ctrl+z", "suspend_process", show=False, priority=True)]

    stop_process: Callable[[bool], None] | None = None
    """A function that restores the terminal and suspends this process or, if passed True, the whole job.

    It is None unless this package's terminal driver is in use.
    """

    class StopSignalled(Message):
        """Tells the app that the process has received SIGTSTP."""

    def action_suspend_process(self) -> None:
        """Suspend the shell's job. If an editor has the focus, leave Ctrl-Z to that editor, where it means undo."""
        if hasattr(self.focused, "action_undo"):
            raise SkipAction
        if self.stop_process is not None and has_job_control(sys.stdin.fileno()):
            self._stop_when_idle(whole_job=True)
        else:
            self._refuse_to_stop("there is no shell in which `fg` could resume the monitor")

    def on_suspending_app_stop_signalled(self) -> None:
        """Stop only this process. The sender of the signal can also continue it."""
        self._stop_when_idle(whole_job=False)

    def _stop_when_idle(self, *, whole_job: bool) -> None:
        assert self.stop_process is not None
        with STORE_USES.paused(_PATIENCE_SECONDS) as is_idle:
            if is_idle:
                self.stop_process(whole_job)
            else:
                self._refuse_to_stop("an action or a read is still under way")

    def _refuse_to_stop(self, reason: str) -> None:
        self.notify(f"not suspended: {reason}", severity="warning", markup=False)
