"""Ends the process when the terminal is gone, or takes no more output when the process is told to end.

On a terminal that has hung up, Textual's input thread spins, and its output thread dies at the first write, after which the
app blocks forever. On one that takes no more output, for example behind a dead SSH connection, the app blocks too, and could not
end after SIGTERM. So a thread looks at the terminal twice a second, and ends the process if the app cannot.

SIGHUP alone does not mean that the terminal is gone. If it is still there, the monitor ends as after SIGTERM, and gives the
terminal back.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

from dura.system.terminal import END_SIGNALS, HANG_UP_SIGNALS, condition, is_in_background, terminate_self

HUNG_UP: Final = 129
"""The exit code: 128 + SIGHUP."""

_POLL_SECONDS: Final = 0.5
_STUCK_LOOKS: Final = 3
"""How many looks in a row find a terminal full before it counts as one that takes no more output."""


@contextmanager
def hang_up_interrupts(descriptor: int) -> Iterator[None]:
    """Send this process a SIGTERM if the terminal goes away meanwhile: the system only signals it if the terminal controls the process."""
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
        """Prepare it.

        Args:
            descriptor: The terminal.
            end: Asks the app to end.
            last_act: Does what must still be done if the app cannot end, for example removes the demo's folder. It should be
                quick.
        """
        self._descriptor = descriptor
        self._end = end
        self._last_act = last_act
        self._signals = set[int]()
        """Those that have told the process to end."""
        self._over = threading.Event()

    def watch(self) -> None:
        """Begin, also if the terminal is gone already. Only the main thread may set signal handlers."""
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
            # In the background the app waits for the terminal, as it does for one that is full.
            full = full + 1 if found == "full" or is_in_background(self._descriptor) else 0
            if found == "gone" or (self._signals and full >= _STUCK_LOOKS):
                try:
                    self._last_act()
                finally:
                    os._exit(HUNG_UP)
            signalled += bool(self._signals)
            if signalled > 1 and self._signals.isdisjoint(END_SIGNALS):
                # SIGHUP may come just before the hang-up, so this is the second look after it.
                terminate_self()
