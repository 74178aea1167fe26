"""The connections of one process, and repeating what a conflict or a broken connection has prevented."""

from __future__ import annotations

import math
import random
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue
from time import monotonic, sleep
from typing import Final, TypeVar

from dura.errors import CommitUnknown, EngineError, StoreBusy
from dura.log import logger_of
from dura.store.postgres.connection import ServerConnection
from dura.store.postgres.faults import Conflict, Unreachable
from dura.store.postgres.server import Server

R = TypeVar("R")

logger = logger_of("dura")

LOCK_SECONDS: Final = 0.2
"""How long one attempt waits for a lock. Then others get its connection and its locks, which also ends a deadlock."""

LONGEST_PAUSE: Final = 1.0
"""Seconds between two attempts."""

_FIRST_PAUSE: Final = 0.005

_SHARED_CONNECTIONS: Final = 8
"""For reads, and for writes outside the queue. The leader, the main thread and open transactions have one each besides."""

_random: Final = random.SystemRandom()


def on_main_thread() -> bool:
    """Whether Ctrl-C can interrupt the caller."""
    return threading.get_ident() == threading.main_thread().ident


class ConnectionPool:
    """Opens connections when they are needed, and keeps some."""

    def __init__(self, server: Server) -> None:
        self.broken_at = -math.inf
        """When a connection was last found broken, on the monotonic clock."""
        self._outage: dict[str, StoreBusy] = {}
        """The error that was logged, until the server answers again. A dict, so that only one thread adds it."""
        self._server = server
        self._idle: list[ServerConnection] = []
        self._users: set[int] = set()
        """Threads that have used a connection, and not called `close` since."""
        self._permits: SimpleQueue[None] = SimpleQueue()
        for _ in range(_SHARED_CONNECTIONS):
            self._permits.put(None)

    def repeat(
        self, attempt: Callable[[ServerConnection, float], R], deadline: float, stopped: Callable[[], bool]
    ) -> R:
        """Make attempts, with backoff, as long as they certainly have written nothing.

        Args:
            attempt: Is given a connection, and how many seconds it may wait for a lock.
            deadline: On the monotonic clock.
            stopped: Whether the caller no longer wants to wait for a server that is down or hangs.
        """
        pause, on_main, began = _FIRST_PAUSE, on_main_thread(), monotonic()
        while True:
            try:
                with self.connection(None if on_main else deadline, stopped) as connection:
                    try:
                        return attempt(connection, min(max(deadline - monotonic(), 0), LOCK_SECONDS + pause))
                    except EngineError:
                        raise
                    except BaseException:
                        # By one call of libpq, so that a second Ctrl-C cannot leave the transaction open with its locks.
                        if on_main:
                            connection.driver.pgconn.finish()
                        raise
            except (Conflict, Unreachable) as error:
                if monotonic() + pause >= deadline or (error.disconnected and stopped()):
                    raise StoreBusy(str(error), path=error.path, disconnected=error.disconnected) from None
                if (
                    error.disconnected
                    and monotonic() - began >= LONGEST_PAUSE
                    and self._outage.setdefault("error", error) is error
                ):
                    logger.warning("%s Still trying.", error)
            sleep(_random.uniform(pause / 2, pause))
            pause = min(2 * pause, LONGEST_PAUSE)

    @contextmanager
    def connection(
        self, deadline: float | None = None, stopped: Callable[[], bool] = bool
    ) -> Iterator[ServerConnection]:
        """A connection for the block: one of the shared ones, which it waits for until the deadline, or without a deadline any."""
        path, connection = self._server.path, None
        permit: list[None] = []
        self._users.add(threading.get_ident())
        try:
            if deadline is not None:
                self._take_permit(permit, deadline)
            connection = self._idle_connection() or self._server.connect(stopped)
            connection.stopped = stopped
            yield connection
            if self._outage.pop("error", None):
                logger.warning("%s: the server is back", path)
        except (Unreachable, CommitUnknown):
            self.broken_at = monotonic()
            # If the server's machine has vanished, the others look sound, and each would take its time to fail. But a server that
            # refuses a new connection may only be full, and would give these to other processes.
            if connection is not None:
                self._close_idle(keep=0)
            raise
        finally:
            try:
                if connection is not None:
                    self._put_back(connection)
            finally:
                if permit:
                    self._permits.put(None)

    def close(self) -> None:
        """Close the connections that are not in use. One stays open for each other thread that uses the store."""
        self._users &= {thread.ident for thread in threading.enumerate()} - {threading.get_ident()}
        self._close_idle(keep=len(self._users))

    def _take_permit(self, permit: list[None], deadline: float) -> None:
        path, began = self._server.path, monotonic()
        try:
            # One call takes it and notes that, so that no interrupt comes in between.
            permit.extend(map(self._permits.get, [True], [max(deadline - began, 0)]))
        except Empty:
            raise StoreBusy(
                f"{path}: all {_SHARED_CONNECTIONS} connections of this process were in use until the busy timeout. "
                "Nothing was written; try again.",
                path=path,
                disconnected=self.broken_at >= began,
            ) from None

    def _close_idle(self, keep: int) -> None:
        while len(self._idle) > keep and (connection := self._idle_connection()) is not None:
            connection.close()

    def _idle_connection(self) -> ServerConnection | None:
        with suppress(IndexError):
            while not (connection := self._idle.pop()).is_idle():
                self.broken_at = monotonic()
                connection.close()
            return connection
        return None

    def _put_back(self, connection: ServerConnection) -> None:
        connection.discard()
        if connection.in_transaction:
            with suppress(EngineError):
                connection.execute_script("ROLLBACK")
        connection.stopped = bool
        if connection.driver.closed or len(self._idle) > _SHARED_CONNECTIONS:
            connection.close()
        else:
            self._idle.append(connection)
