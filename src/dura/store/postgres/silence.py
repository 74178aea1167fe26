"""Tells a slow statement of the application from a server that hangs, for which psycopg would wait for ever.

While no answer comes, the server is asked now and then, on another connection, whether the statement's session is working.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import closing, suppress
from selectors import EVENT_WRITE
from time import monotonic
from typing import Any, Final, TypeVar

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo

from dura.errors import StoreError
from dura.locks import Lock, let_greenlets_run
from dura.store.core.credentials import current_credentials
from dura.store.postgres.connection import ANSWER_SECONDS, LONG_ANSWER_SECONDS, ServerConnection
from dura.system.forks import at_fork

R = TypeVar("R")

_ASK_SECONDS: Final = 10.0
"""The time between two questions."""

_REPLY_SECONDS: Final = 10
"""How long a question waits for its connection, and then for its answer."""

_DOUBT_SECONDS: Final = 600.0
"""How long to wait if the server or its pooler is there, but has no connection left for the question."""

_WORKING: Final = """
    SELECT pid FROM pg_catalog.pg_stat_activity
    WHERE state IN ('active', 'disabled') AND COALESCE(wait_event, '') NOT IN ('ClientRead', 'ClientWrite', 'SyncRep')
"""
"""Not sessions that wait for their silent client, or for a replica. The state is `disabled` without `track_activities`."""


def bounded(connection: ServerConnection, call: Callable[[], R]) -> R:
    """Make a call of the driver inside a transaction.

    Raises:
        psycopg.OperationalError: The server hangs. The connection is closed then.
    """
    driver, silence = connection.driver, _Silence(connection)
    try:
        # All of the driver's waiting goes through this method, which resumes its generator ten times a second.
        vars(driver)["wait"] = lambda steps, *args, **kwargs: type(driver).wait(
            driver, silence.watch(steps), *args, **kwargs
        )
        silence.session = _session(connection)
        return call()
    finally:
        vars(driver).pop("wait", None)
        # Also after Ctrl-C: the rest of an exchange would be taken for the answer to the next one.
        if driver.pgconn.transaction_status == pq.TransactionStatus.ACTIVE:
            connection.close()


def _session(connection: ServerConnection) -> int | None:
    """The id of the server's process. Behind a pooler it changes with each transaction, and a failed one cannot be asked."""
    driver = connection.driver
    if connection.keeps_session:
        return driver.info.backend_pid
    if driver.pgconn.transaction_status != pq.TransactionStatus.INTRANS:
        return None
    [(process,)] = driver.execute("SELECT pg_catalog.pg_backend_pid()").fetchall()
    return int(process)


class _Silence:
    """The time for which one call has had no sign of life."""

    def __init__(self, connection: ServerConnection) -> None:
        self.session: int | None = None
        self._connection = connection
        self._heard_at = self._working_at = self._asked_at = monotonic()
        self._error: psycopg.OperationalError | None = None

    def watch(self, steps: Generator[int, Any, R]) -> Generator[Any, Any, R]:
        """The driver's generator, which ends with an error if the server hangs. It yields the events of `selectors` that it waits for."""
        try:
            wanted = next(steps)
            while self._error is None:
                ready = yield wanted
                # psycopg 3.2.4 also reports a socket as ready when its interval has passed.
                if self._connection.wait(0, bool(wanted & EVENT_WRITE)):
                    self._heard_at = self._working_at = self._asked_at = monotonic()
                elif monotonic() - self._asked_at >= _ASK_SECONDS and self._hangs():
                    self._error = psycopg.OperationalError(
                        f"no reply from the server within {monotonic() - self._heard_at:.0f} s"
                    )
                wanted = steps.send(ready)
        except StopIteration as end:
            result: R = end.value
            return result
        raise self._error

    def _hangs(self) -> bool:
        working = set[int]() if self.session is None else _questions.working_sessions(self._connection)
        self._asked_at = now = monotonic()
        if working is not None and self.session in working:
            self._working_at = now
        late = now - self._working_at >= (_DOUBT_SECONDS if working is None else ANSWER_SECONDS)
        # The answer may have come during the question.
        return (late or now - self._heard_at >= LONG_ANSWER_SECONDS) and not self._connection.wait(0)


class _Questions:
    """A process asks one question at a time. Threads that have waited for it share the answer."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start afresh, as a forked child must."""
        self._lock = Lock()
        self._answers: dict[str, tuple[float, set[int] | None]] = {}

    def working_sessions(self, connection: ServerConnection) -> set[int] | None:
        """The sessions that work on the connection's server: none if it hangs, and None if it cannot be asked."""
        info, began = connection.driver.info, monotonic()
        # Of several hosts, the one that the connection leads to.
        server = make_conninfo(info.dsn, host=info.host, hostaddr=info.hostaddr, port=info.port)
        let_greenlets_run(self._lock.locked)
        with self._lock:
            if server not in self._answers or self._answers[server][0] < began:
                working = _ask(server, connection)
                self._answers[server] = monotonic(), working
            return self._answers[server][1]


def _ask(server: str, silent: ServerConnection) -> set[int] | None:
    options: dict[str, Any] = {
        "password": _password(silent),
        "target_session_attrs": "any",
        "connect_timeout": _REPLY_SECONDS,
    }
    try:
        driver = psycopg.connect(server, autocommit=True, prepare_threshold=None, **options)
    except psycopg.errors.ConnectionTimeout:
        return set()
    except psycopg.Error:
        return None
    with closing(ServerConnection(driver, silent.path)) as connection:
        connection.answer_seconds = _REPLY_SECONDS
        try:
            return {process for (process,) in connection.execute(_WORKING)}
        except StoreError as error:
            # A pooler keeps the question waiting while all its sessions are in use.
            return set() if error.disconnected and silent.keeps_session else None


def _password(silent: ServerConnection) -> str | None:
    """The present password of the connection's user. Another user might not be allowed to see the session."""
    info = silent.driver.info
    with suppress(Exception):  # The application's function.
        fresh = current_credentials(silent.path)
        if fresh.get("user", info.user) == info.user and "password" in fresh:
            return str(fresh["password"])
    return info.password or None


_questions: Final = _Questions()

at_fork(after_in_child=_questions.reset)
