"""Ends the process if the terminal is gone, or if a blocked terminal keeps the app from exiting on a signal.

On a terminal that has hung up, Textual's input thread spins, and its output thread dies at the first write,
after which the app blocks forever. On a terminal that accepts no more output, for example behind a dead SSH
connection, the app blocks too, and could not exit after SIGTERM. So a thread checks the terminal twice a
second, and ends the process if the app cannot.

SIGHUP alone does not mean that the terminal is gone. If it is still there, the monitor exits as after
SIGTERM, and restores the terminal.
"""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

from dura.base.system.processes.terminal import (
    END_SIGNALS,
    HANG_UP_SIGNALS,
    condition,
    is_in_background,
    terminate_self,
)

HUNG_UP: Final = 129
"""The exit code for a terminal that has hung up or is blocked: 128 + SIGHUP."""

_POLL_SECONDS: Final = 0.5
_STUCK_CHECKS: Final = 3
"""Number of consecutive checks that must find the terminal's output blocked before it counts as stuck."""


@contextmanager
def hang_up_interrupts(descriptor: int) -> Iterator[None]:
    """Send this process a SIGTERM if the terminal hangs up during the block.

    The system itself only sends a signal if the terminal is the process's controlling terminal.
    """
    over = threading.Event()

    def watch() -> None:
        while condition(descriptor) != "gone":
            if over.wait(_POLL_SECONDS):
                return
        terminate_self()

    threading.Thread(target=watch, name="dura-tui-hangup", daemon=True).start()
    try:
        yield
    finally:
        over.set()


class HangUp:
    """Watches a terminal, and ends the process if the app cannot end by itself."""

    def __init__(self, descriptor: int, end: Callable[[], None], last_act: Callable[[], None]) -> None:
        """Prepare the watcher; `watch` starts it.

        Args:
            descriptor: The terminal's file descriptor.
            end: Asks the app to exit.
            last_act: A quick cleanup that runs before a forced exit, such as removing the demo's folder.
        """
        self._descriptor = descriptor
        self._end = end
        self._last_act = last_act
        self._signals = set[int]()
        """The termination and hang-up signals that the process has received."""
        self._over = threading.Event()

    def watch(self) -> None:
        """Install the signal handlers, and start the watcher thread. Call this on the main thread."""
        for number in (*END_SIGNALS, *HANG_UP_SIGNALS):
            signal.signal(number, self._on_signal)
        threading.Thread(target=self._run, name="dura-tui-hangup", daemon=True).start()

    def stop(self) -> None:
        """Stop watching: the app has ended by itself."""
        self._over.set()

    def _on_signal(self, number: int, frame: FrameType | None) -> None:  # noqa: ARG002
        self._signals.add(number)
        if number in END_SIGNALS:
            self._end()

    def _run(self) -> None:
        signalled = full = 0
        while not self._over.wait(_POLL_SECONDS):
            found = condition(self._descriptor)
            # An app in the background is blocked on the terminal, just as if the terminal's buffer were full.
            full = full + 1 if found == "full" or is_in_background(self._descriptor) else 0
            if found == "gone" or (self._signals and full >= _STUCK_CHECKS):
                try:
                    self._last_act()
                finally:
                    os._exit(HUNG_UP)
            signalled += bool(self._signals)
            if signalled > 1 and self._signals.isdisjoint(END_SIGNALS):
                # SIGHUP may arrive just before the terminal is gone, so it is only treated like SIGTERM at
                # the second check after it.
                terminate_self()
