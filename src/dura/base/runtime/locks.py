"""The locks of `threading` as they were when dura was imported, and what to do if gevent patches them later.

If gevent patches `threading` after this module was imported (a "late patch"), threads become greenlets while
these locks remain operating system locks. Waiting for such a lock then blocks all greenlets, including the
one that would release it.

Ctrl-C raises `KeyboardInterrupt` on the main thread after almost any call, at the start of any Python function, and at
the end of any loop. Other signal handlers may raise other exceptions there. Code that can run on the main thread
therefore follows these rules. `tests/store/basics/test_interrupts.py` searches for violations.

- Use this module's `Lock` and `RLock`. A late patch by gevent does not replace them.
- Take a lock only with `with lock:`. If the interrupt comes between `acquire()` and `try:`, or after `acquire()` in an
  `__enter__` or `@contextmanager` written in Python, the lock stays held.
- Interrupts can also come during cleanup. If other threads depend on the cleanup, run it on a thread, which no signal
  reaches: `except BaseException: start_clean_up(clean_up, arguments); raise`. `start_clean_up` must be the first call
  in the handler.
- Never raise the exception of one caller in the call of another, unless it comes from the other's operation.
- An application's timeout may derive from `ValueError` or `OSError`. To treat such an exception as a damaged value or a
  missing file, write `except raised_by_dura(ValueError):` (`errors.py`), which lets the application's exceptions pass.
"""

import math
import sys
import threading
import time
from collections.abc import Callable
from threading import Lock, RLock
from typing import Final

__all__ = ["LATE_PATCH", "Lock", "RLock", "is_patched_late", "let_greenlets_run"]

LATE_PATCH: Final = (
    "gevent monkey-patched the process after dura was imported. Put `from gevent import monkey; "
    "monkey.patch_all()` before all other imports of the program, or with gunicorn at the top of "
    "gunicorn.conf.py. Start `dura worker` as `python -m gevent.monkey --module dura worker`, in a single "
    "process without a supervisor."
)
"""The cause and the remedy, for errors about calls that would freeze the process after a late gevent patch."""

_LOCK_AT_IMPORT: Final = threading.Lock

_POLL_SECONDS: Final = 0.005


def is_patched_late() -> bool:
    """Whether gevent has patched `threading` after this module was imported."""
    if threading.Lock is _LOCK_AT_IMPORT or "gevent.monkey" not in sys.modules:
        return False
    monkey = sys.modules["gevent.monkey"]
    return bool(monkey.is_module_patched("threading"))


def let_greenlets_run(is_taken: Callable[[], bool], deadline: float = math.inf) -> None:
    """If gevent patched `threading` after dura was imported, yield to other greenlets until a lock is free.

    Acquiring the lock then blocks no greenlet. `deadline` is a value of `time.monotonic`.
    """
    while is_patched_late() and is_taken() and time.monotonic() < deadline:
        sys.modules["gevent"].sleep(_POLL_SECONDS)
