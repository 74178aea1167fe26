"""Work that must reach its end even if its caller is interrupted.

The server commits what it was sent, so somebody has to wait for the result: to tell the followers, or to undo a claim.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dura.errors import raised_by_dura
from dura.locks import Lock
from dura.store.core.interrupts import start_clean_up

_START_SECONDS: Final = 1.0
"""How long a new thread may take to begin."""


class Shield:
    """Runs the work of one caller on another thread."""

    def __init__(self) -> None:
        self._running = Lock()
        self._work: Callable[[], None] | None = None
        self._errors: list[BaseException] = []

    def run(self, work: Callable[[], None]) -> None:
        """Wait for the work, and raise its exception. If no thread can be started, the caller's thread does it."""
        self._work = work
        done = Lock()
        done.acquire()
        try:
            start_clean_up((self._run_once, (done.release,)))
            done.acquire(timeout=_START_SECONDS)
        except raised_by_dura(RuntimeError) as error:
            if "new thread" not in str(error):  # An asynchronous exception also seems to come from dura.
                raise
        self._run_once()
        if self._errors:
            raise self._errors.pop()

    def close(self) -> None:
        """Wait for work that has begun, and drop work that has not."""
        with self._running:
            self._work = None

    def _run_once(self, then: Callable[[], object] = bool) -> None:
        with self._running:
            work, self._work = self._work, None
            if work is not None:
                self._call(work)
        then()

    def _call(self, work: Callable[[], None]) -> None:
        try:
            work()
        except BaseException as error:  # noqa: BLE001 - raised on the caller's thread
            self._errors.append(error)
