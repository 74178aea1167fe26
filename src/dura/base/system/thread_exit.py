"""Limits how long Python waits for non-daemon threads when the interpreter exits."""

from __future__ import annotations

import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NoReturn

_FIRST_CHECK_SECONDS: Final = 0.3
_CHECK_SECONDS: Final = 0.05


class _Overdue(BaseException):
    """Interrupts a wait for threads."""


def wait_for_threads(shutdown: Callable[[], object], is_overdue: Callable[[], bool]) -> None:
    """Call `shutdown` (`threading._shutdown`), but stop waiting for threads once `is_overdue()` is true.

    A timer signal interrupts the wait as Ctrl-C would. Windows has no such timer, and polls instead.
    """
    if sys.platform == "win32":
        poll_for_threads(shutdown, is_overdue)
        return
    armed = True

    def check(*_: object) -> None:
        nonlocal armed
        if armed and is_overdue():
            armed = False
            raise _Overdue

    report = sys.unraisablehook
    sys.unraisablehook = partial(_report_others, report)
    handler, timer = signal.signal(signal.SIGALRM, check), signal.getitimer(signal.ITIMER_REAL)
    try:
        with suppress(_Overdue):
            signal.setitimer(signal.ITIMER_REAL, _FIRST_CHECK_SECONDS, _CHECK_SECONDS)
            shutdown()
            armed = False
    finally:
        armed = False
        signal.setitimer(signal.ITIMER_REAL, *timer)
        signal.signal(signal.SIGALRM, signal.SIG_DFL if handler is None else handler)
        sys.unraisablehook = report


def poll_for_threads(shutdown: Callable[[], object], is_overdue: Callable[[], bool]) -> None:
    """Wait for non-daemon threads by polling, until they have ended or `is_overdue()` is true.

    `threading` is patched so that `shutdown` waits for no thread, and only marks the main thread as ended.
    """
    names = vars(threading)
    if "_thread_shutdown" in names:  # Since Python 3.13.
        names["_thread_shutdown"] = lambda: None
        shutdown()
    elif "_shutdown_locks" in names:
        names["_shutdown_locks"].clear()
        shutdown()
    own = threading.current_thread()
    while any(not each.daemon and each is not own for each in threading.enumerate()) and not is_overdue():
        time.sleep(_CHECK_SECONDS)


def give_up_on_threads() -> NoReturn:
    """End the interpreter's own call of `threading._shutdown` with an exception that is not printed.

    Python 3.15 repeats that call while any thread lives that is not a daemon, unless the call raises.
    """
    sys.unraisablehook = partial(_report_others, sys.unraisablehook)
    raise _Overdue


def _report_others(report: Callable[[Any], object], unraisable: Any) -> None:
    """Pass unraisable exceptions to `report`, except `_Overdue`.

    Since Python 3.13, an interrupted wait for threads prints its exception instead of raising it.
    """
    if unraisable.exc_type is not _Overdue:
        report(unraisable)
