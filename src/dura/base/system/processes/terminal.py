"""Detects that a program's terminal is gone, and provides portable job control and termination signals."""

import os
import select
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Literal

POSIX_TERMINAL: Final[bool] = sys.platform != "win32"
"""Whether terminals have `termios` and job control. Windows has a console instead."""

type Condition = Literal["ready", "full", "gone"]
"""The state of a terminal: it accepts output, accepts none at the moment, or has hung up."""

if sys.platform == "win32":
    import ctypes
    import threading
    import time
    from ctypes import wintypes
    from functools import cache

    from dura.base.system.win32 import function

    END_SIGNALS: Final = (signal.SIGTERM, signal.SIGBREAK)
    HANG_UP_SIGNALS: Final[tuple[signal.Signals, ...]] = ()

    _CTRL_CLOSE_EVENT: Final = 2
    _CLOSING_SECONDS: Final = 5.0
    """How long Windows lets a process live after its console was closed."""

    _Handler: Final = ctypes.WINFUNCTYPE(wintypes.BOOL, wintypes.DWORD)
    _add_handler: Final = function("SetConsoleCtrlHandler", wintypes.BOOL, _Handler, wintypes.BOOL)
    _closed: Final = threading.Event()

    def condition(descriptor: int) -> Condition:  # noqa: ARG001
        """Return whether the console is `ready` or `gone`.

        The first call installs a handler that gives the process a few seconds to clean up when the console is
        closed.
        """
        _handle_closing()
        return "gone" if _closed.is_set() else "ready"

    def terminate_self() -> None:
        """Trigger this process's SIGTERM handler. On Windows, `os.kill` would end the process at once."""
        signal.raise_signal(signal.SIGTERM)

    def has_job_control(descriptor: int) -> bool:  # noqa: ARG001
        """Return False, because a Windows console has no job control."""
        return False

    def is_in_background(descriptor: int) -> bool:  # noqa: ARG001
        """Return False, because a Windows console has no background jobs."""
        return False

    def stop_job() -> None:
        """Do nothing, because a Windows console has no job control."""

    @contextmanager
    def stop_deferred() -> Iterator[None]:
        """Do nothing, because Ctrl-Z does not suspend a process on Windows."""
        yield

    @cache
    def _handle_closing() -> object:
        """Install the handler for the closing of the console, once. The cache keeps the ctypes callback alive."""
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
        """Return whether the terminal accepts output, is full or has hung up, without blocking."""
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
        """Send SIGTERM to this process."""
        os.kill(os.getpid(), signal.SIGTERM)

    def has_job_control(descriptor: int) -> bool:
        """Whether a shell runs this process as the terminal's foreground job.

        This is False for the first program of a session, which has no shell above it.
        """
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
        """Suspend the whole job as Ctrl-Z does, including a wrapper such as `uv run`, until it is resumed.

        Only the main thread may call this.
        """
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
