"""Whether the terminal of a program is still there, the signals that end such a program, and job control."""

from __future__ import annotations

import os
import select
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Literal

POSIX_TERMINAL: Final[bool] = sys.platform != "win32"
"""Whether terminals have `termios` and job control. Windows has a console instead."""

Condition = Literal["ready", "full", "gone"]
"""A terminal takes output, takes none at the moment, or has hung up."""

if sys.platform == "win32":
    import ctypes
    import threading
    import time
    from ctypes import wintypes
    from functools import cache

    from dura.system.windows import function

    END_SIGNALS: Final = (signal.SIGTERM, signal.SIGBREAK)
    HANG_UP_SIGNALS: Final[tuple[signal.Signals, ...]] = ()

    _CTRL_CLOSE_EVENT: Final = 2
    _CLOSING_SECONDS: Final = 5.0
    """How long Windows lets a process live after its console was closed."""

    _Handler: Final = ctypes.WINFUNCTYPE(wintypes.BOOL, wintypes.DWORD)
    _add_handler: Final = function("SetConsoleCtrlHandler", wintypes.BOOL, _Handler, wintypes.BOOL)
    _closed: Final = threading.Event()

    def condition(descriptor: int) -> Condition:  # noqa: ARG001
        """Look at the console. After the first look, closing it leaves the process some seconds to clean up."""
        _handle_closing()
        return "gone" if _closed.is_set() else "ready"

    def terminate_self() -> None:
        """Have this process call its handler of SIGTERM. `os.kill` would end it at once."""
        signal.raise_signal(signal.SIGTERM)

    def has_job_control(descriptor: int) -> bool:  # noqa: ARG001
        """A console has none."""
        return False

    def is_in_background(descriptor: int) -> bool:  # noqa: ARG001
        """A console has no background."""
        return False

    def stop_job() -> None:
        """A console has no jobs to stop."""

    @contextmanager
    def stop_deferred() -> Iterator[None]:
        """Ctrl-Z stops nothing in a console."""
        yield

    @cache
    def _handle_closing() -> object:
        """Add the handler, once. The cache keeps it alive."""
        handler = _Handler(_on_console_event)
        _add_handler(handler, True)
        return handler

    def _on_console_event(event: int) -> bool:
        if event == _CTRL_CLOSE_EVENT:
            _closed.set()
            time.sleep(_CLOSING_SECONDS)  # Windows ends the process as soon as the handler returns.
        return False

else:
    END_SIGNALS: Final = (signal.SIGTERM,)
    """The signals besides SIGINT that tell a program on a terminal to end."""
    HANG_UP_SIGNALS: Final[tuple[signal.Signals, ...]] = (signal.SIGHUP,)
    """The signals that may mean that the terminal is gone."""

    def condition(descriptor: int) -> Condition:
        """Look at a terminal, without waiting."""
        poll = select.poll()
        poll.register(descriptor, select.POLLOUT)
        events = sum(event for _, event in poll.poll(0))
        if events & select.POLLNVAL:
            # macOS cannot poll /dev/tty. A terminal that has hung up no longer counts as a terminal.
            if not os.isatty(descriptor):
                return "gone"
            return "ready" if select.select([], [descriptor], [], 0)[1] else "full"
        if events & (select.POLLHUP | select.POLLERR):
            return "gone"
        return "ready" if events else "full"

    def terminate_self() -> None:
        """Have this process call its handler of SIGTERM."""
        os.kill(os.getpid(), signal.SIGTERM)

    def has_job_control(descriptor: int) -> bool:
        """Whether a shell runs this process as the terminal's foreground job. The first program of a session has no shell above it."""
        try:
            return os.tcgetpgrp(descriptor) == os.getpgrp() != os.getsid(0)
        except OSError:
            return False

    def is_in_background(descriptor: int) -> bool:
        """Whether the terminal belongs to another job now."""
        try:
            return os.tcgetpgrp(descriptor) != os.getpgrp()
        except OSError:
            return False

    def stop_job() -> None:
        """Stop the whole job as Ctrl-Z does, including a wrapper such as `uv run`, and return when it goes on. Only for the main thread."""
        handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        try:
            os.killpg(os.getpgrp(), signal.SIGTSTP)
        finally:
            signal.signal(signal.SIGTSTP, handler)

    @contextmanager
    def stop_deferred() -> Iterator[None]:
        """In a process with one thread, let Ctrl-Z take effect only after the block."""
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTSTP])
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
