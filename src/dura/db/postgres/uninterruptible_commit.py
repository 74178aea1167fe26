"""Runs a commit on a helper thread, so that it finishes even if its caller is interrupted.

The server commits whatever it was sent. Some thread must therefore wait for the result, to pass it to the
other threads of the batch, or to undo a claim.
"""

from collections.abc import Callable
from typing import Final

from dura.base.runtime.locks import Lock
from dura.db.concurrency.cleanup_after_interrupt import start_clean_up
from dura.errors import raised_by_dura

_START_SECONDS: Final = 1.0
"""Seconds to wait for the helper thread before the caller does the work itself, if it has not begun."""


class Shield:
    """Runs one caller's work on a helper thread, where an interrupt of the caller cannot stop it."""

    def __init__(self) -> None:
        self._running = Lock()
        self._work: Callable[[], None] | None = None
        self._errors: list[BaseException] = []

    def run(self, work: Callable[[], None]) -> None:
        """Run `work` on a helper thread, wait for it, and re-raise its exception.

        If no thread can be started, the caller's thread does the work.
        """
        self._work = work
        done = Lock()
        done.acquire()
        try:
            start_clean_up(self._run_once, (done.release,))
            done.acquire(timeout=_START_SECONDS)
        except raised_by_dura(RuntimeError) as error:
            if "new thread" not in str(error):  # An injected async exception also looks like dura's own.
                raise
        self._run_once()
        if self._errors:
            raise self._errors.pop()

    def close(self) -> None:
        """Wait for work that has begun, and drop work that has not."""
        with self._running:
            self._work = None

    def _run_once(self, then: Callable[[], object] = lambda: None) -> None:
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
