"""Lets an idle pool wait for the commits of other processes.

`PRAGMA data_version` changes when another connection commits, and reading it takes no lock. On Linux the
kernel reports writes to the write-ahead log (inotify), so an idle pool reads `data_version` only after such a
report. The commit becomes visible once the disk has confirmed the write, so the version is read after 1 ms,
and then with exponential backoff. A ring (see `database`) ends such a pause early.
"""

import os
from time import monotonic
from typing import Final, Self

from dura.base.system.files.wait_for_io import WatchedFile
from dura.db.backend import Backend
from dura.db.concurrency.poll_backoff import Pace

_FIRST_PAUSE: Final = 0.001
_BUSY_PAUSE: Final = 0.025
"""Seconds between two reads if the store is written to all the time, or its log cannot be watched."""
_MAX_PAUSE_SECONDS: Final = 1.0
"""Seconds at which the backoff after a write ends. Beyond it, the version is read only after a new write."""


class StoreWatcher:
    """Waits for commits of other connections. A context manager, which closes its file descriptors.

    `bell` is the path of the file that the awaited commits touch, if there is one.
    """

    def __init__(self, database: Backend, pace: Pace | None = None, bell: str | None = None) -> None:
        self._pace = pace or Pace()
        self._database = database
        # SQLite follows symbolic links, and keeps the log beside the file itself.
        self._log = WatchedFile(f"{os.path.realpath(database.path)}-wal")
        self._bell = None if bell is None else WatchedFile(bell, ignores_writes=True)
        self._has_rung = False
        self._seen: tuple[object, int] | None = None
        self._pause = _FIRST_PAUSE
        self._is_due = True
        """Whether a write was just noticed. The next wait then sleeps for its whole pause, ignoring further writes."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._log.close()
        if self._bell is not None:
            self._bell.close()

    def may_have_work(self, queues: object) -> bool:  # noqa: ARG002
        """Always return True, because SQLite does not tell which queues a commit affected."""
        return True

    def wait(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds for a commit. Returns whether there was one since the last call.

        The call after a commit pauses for 25 ms, whatever is written, unless its timeout or its pace is shorter.

        Raises:
            StoreError: The store cannot be read, or its log is gone.
        """
        # Writers check for a deleted log themselves, but an idle pool must do so here, or the log's commits
        # would not be saved.
        if not self._is_due:
            self._database.check_log()
        pause = min(self._pause, timeout)
        if self._is_due or not self._log.watching:
            self._sleep(pause)
        elif self._log.wait(pause):
            # The commit becomes visible a moment later, so the next call reads the version.
            self._pause, self._is_due = _FIRST_PAUSE, True
            return False
        elif self._pause > _MAX_PAUSE_SECONDS:
            return False
        # Watch before reading the version, so that no commit is missed: later writes wake the next wait, and
        # earlier commits are seen now.
        self._log.watch()
        if self._bell is not None:
            self._bell.watch()
        version = self._version()
        changed = version != self._seen
        self._seen = version
        if changed or not self._log.watching:
            self._pause = _BUSY_PAUSE
        else:
            self._pause = 2 * max(self._pace.pause(pause), _FIRST_PAUSE) if self._is_due else 2 * self._pause
        self._is_due = changed
        return changed

    def _sleep(self, seconds: float) -> None:
        if self._bell is None or not self._bell.watching:
            self._pace.sleep(seconds)
            return
        until = monotonic() + seconds
        if self._has_rung:
            # A busy pool rings thousands of times a second, mostly for tasks that nobody here waits for.
            self._pace.sleep(seconds, shortest=0)
        self._has_rung = self._bell.wait(min(max(until - monotonic(), 0), seconds))

    def _version(self) -> tuple[object, int]:
        """Return the connection with its `data_version`, since versions of different connections are not comparable."""
        return self._database.read(
            lambda connection: (connection, connection.execute("PRAGMA data_version").fetchone()[0])
        )
