"""Gives the sessions that dura has closed to its next connections, as a pooler does.

A new session costs the server more than most tests do: it forks, reads the catalog, and compiles dura's functions.
Only tests that take a ready store (`ready_store`, `engine`, `sandbox`, `shop`) or `shared_sessions` share
sessions, and none in this folder.
"""

import os
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any, Final

import psycopg
import pytest
from psycopg import pq
from psycopg.pq.abc import PGconn

from dura.db.postgres.connection import ServerConnection
from support.postgres.server import has_empty_store

_RESET: Final = b"UNLISTEN *; RESET ALL; DEALLOCATE ALL; SELECT pg_advisory_unlock_all()"

_MOST: Final = 8
"""Idle sessions for each set of options. Other tests need the server's remaining ones."""

_CLOSED: Final = pq.PGconn.connect_start(b"=")
_CLOSED.finish()

_close: Final = ServerConnection.close


class _Driver(psycopg.Connection[Any]):
    idle: list[PGconn]
    """Where its session goes when it is closed."""


class KeptSessions:
    """The idle sessions of this process."""

    def __init__(self) -> None:
        self.enabled = True
        self.for_any_store = False
        self._idle: defaultdict[str, list[PGconn]] = defaultdict(list)
        """By their process, and the options that they were opened with."""
        self._process = os.getpid()

    @contextmanager
    def shared(self) -> Iterator[None]:
        """Inside the block, dura takes its sessions from here, and leaves them here."""
        with pytest.MonkeyPatch.context() as patch:
            driver = SimpleNamespace(connect=self._connect, Error=psycopg.Error)
            patch.setattr("dura.db.postgres.connect.psycopg", driver)
            patch.setattr(ServerConnection, "close", lambda connection: self._keep(connection))
            yield
        self.close()

    def close(self) -> None:
        """End all idle sessions."""
        for idle in self._idle.values():
            while idle:
                idle.pop().finish()

    def _connect(self, **options: Any) -> psycopg.Connection[Any]:
        if not (self.enabled and (self.for_any_store or has_empty_store())):
            return psycopg.connect(**options)
        idle = self._idle[f"{os.getpid()} {options}"]
        try:
            driver = _Driver(idle.pop())
            driver.autocommit, driver.prepare_threshold = options["autocommit"], options["prepare_threshold"]
        except IndexError:
            driver = _Driver.connect(**options)
        driver.idle = idle
        return driver

    def _keep(self, connection: ServerConnection) -> None:
        driver, session = connection.driver, connection.driver.pgconn
        if (
            isinstance(driver, _Driver)
            and len(driver.idle) < _MOST
            and os.getpid() == self._process
            and session.transaction_status == pq.TransactionStatus.IDLE
            and not session.pipeline_status
            and session.exec_(_RESET).status == pq.ExecStatus.TUPLES_OK
        ):
            driver.pgconn = connection._libpq = _CLOSED
            driver.idle.append(session)
        else:
            _close(connection)


kept_sessions: Final = KeptSessions()
