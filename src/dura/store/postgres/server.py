"""Where a store is on a server, and how to connect to it."""

from __future__ import annotations

import os
import re
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict

from dura.address import without_password
from dura.errors import StoreError
from dura.locks import Lock
from dura.store.core.credentials import current_credentials
from dura.store.postgres.connection import ServerConnection
from dura.store.postgres.faults import no_credentials, unreachable
from dura.store.postgres.permits import DEFAULT_CONNECTIONS, LEAST_CONNECTIONS
from dura.system.forks import at_fork

_DEFAULTS: Final = {
    "fallback_application_name": "dura",
    "connect_timeout": "5",
    # A machine that has vanished is noticed within a quarter of a minute.
    "keepalives_idle": "5",
    "keepalives_interval": "2",
    "keepalives_count": "5",
    "tcp_user_timeout": "15000",
}

_FIXED: Final = {"client_encoding": "UTF8", "autocommit": True, "prepare_threshold": None}
"""psycopg must prepare nothing: behind PgBouncer, the next transaction may have another session."""

_KEEPALIVES: Final = """
    SELECT set_config('tcp_keepalives_idle', :keepalives_idle, false), set_config('tcp_keepalives_interval', :keepalives_interval, false),
           set_config('tcp_keepalives_count', :keepalives_count, false), set_config('tcp_user_timeout', :tcp_user_timeout, false)
    WHERE pg_backend_pid() = :process
"""
"""The same for the server's end, which would keep the locks and connections of a vanished machine for two hours.

It returns no row, and sets nothing, behind a pooler, which tells its clients process ids of its own.
"""

_OLDEST_SERVER: Final = 14

IDENTITY: Final = "SELECT current_database(), extract(epoch FROM pg_postmaster_start_time())::text"
"""Tells databases apart, also a copy from its original."""

_DEFAULT_SCHEMAS: Final = ("dura", "dura_default")
"""A store is created in the second if it would hide the application's tables in the first, as for a user named `dura`."""

_OWN_OPTIONS: Final = re.compile(r"(?<=[?&])(schema|max_connections)=([^&]*)&?")

_ROLE: Final = re.compile(r"(?s)(?<!\\)(?:^|\s)(?:-c\s*|--)role=((?:\\.|[^\s\\])+)")
"""A role in libpq's `options`, where a backslash escapes the next character."""

_connections: Final[weakref.WeakSet[ServerConnection]] = weakref.WeakSet()


class Server:
    """A URL as libpq takes it, with two more options: `schema`, by default `dura`, and `max_connections`.

    Args:
        address: The URL.
        writes: Whether to choose the one of its hosts that accepts writes. If not, `target_session_attrs` may choose a replica.

    Raises:
        StoreError: The address cannot be read.
    """

    def __init__(self, address: str, *, writes: bool = True) -> None:
        self.path = without_password(address)
        own = {name: unquote(value) for name, value in reversed(_OWN_OPTIONS.findall(address))}
        self.schemas = (own["schema"],) if "schema" in own else _DEFAULT_SCHEMAS
        """Where the store may be."""
        self.schema = self.schemas[0]
        """Where it is, once `schema.require_store` has looked."""
        most = own.get("max_connections", str(DEFAULT_CONNECTIONS))
        if not re.fullmatch(r"[0-9]{1,4}", most) or int(most) < LEAST_CONNECTIONS:
            raise StoreError(
                f"{self.path}: max_connections must be a whole number from {LEAST_CONNECTIONS} to 9999.",
                path=self.path,
            )
        self.max_connections = int(most)
        self.identity: tuple[Any, ...] = ()
        """What `IDENTITY` has returned last."""
        self._identities: set[object] = set()
        if not re.fullmatch(r"[a-z_][a-z0-9_]{0,62}", self.schema):
            raise StoreError(
                f"{self.path}: a schema name must consist of at most 63 lowercase letters, digits and "
                "underscores.",
                path=self.path,
            )
        given, shown = _options(address), _options(self.path)
        # libpq's messages would quote what it has taken for the host or the database, which may be a part of the password.
        if (
            given is None
            or shown is None
            or any(given.get(key) != shown.get(key) for key in ("host", "port", "user", "dbname"))
        ):
            raise StoreError(
                f"{self.path} is not a valid URL. Write "
                "postgresql://USER@HOST:PORT/DATABASE?schema=NAME, with libpq's options only, and "
                "escape special characters in a password (%40 for @).",
                path=self.path,
            )
        if writes:
            given["target_session_attrs"] = "read-write"
        elif "," in given.get("host", ""):
            given.setdefault("target_session_attrs", "primary")
        roles = _ROLE.findall(given.get("options", ""))
        self.role: str | None = re.sub(r"(?s)\\(.)", r"\1", roles[-1]) if roles else None
        """The role that `options` names."""
        self._without_role = {"options": _ROLE.sub("", given["options"]).strip()} if roles else {}
        """PgBouncer refuses or drops a role in `options`. So it is left out until the address is known to lead to the server itself."""
        self._options: dict[str, Any] = _DEFAULTS | given

    def connect(self, stopped: Callable[[], bool] = bool) -> ServerConnection:
        """Open a connection in autocommit mode. `stopped` is that of `ServerConnection`.

        Raises:
            StoreError: The server cannot be used (`Unreachable`), or is too old.
        """
        without_role = self._without_role
        connection = self._connect(self._options | without_role, stopped)
        if not connection.keeps_session:
            connection.local_role = self.role  # Other clients get the session between two transactions.
        elif without_role:
            # Only a role in `options` is the one to which the application's RESET ROLE returns.
            connection.close()
            self._without_role = {}
            return self.connect(stopped)
        return connection

    def leads_here(self, driver: psycopg.Connection[Any], *, as_same_user: bool = False) -> bool:
        """Whether a connection was made with the same host, port and database."""
        return self.is_at(_values(driver.pgconn.info), as_same_user=as_same_user)

    def is_at(self, made: dict[str, Any], *, as_same_user: bool = False) -> bool:
        """Whether these options of libpq name the same host, port and database."""
        wanted = _values(pq.Conninfo.get_defaults()) | self._options
        wanted.setdefault("dbname", wanted.get("user"))
        keys = ("host", "port", "dbname", "service", *(["user"] * as_same_user))
        # psycopg looks up the address of a host, and tries several hosts one by one.
        keys += ("hostaddr",) * ("hostaddr" in wanted)
        return all(made.get(key, "") in wanted.get(key, "").split(",") for key in keys)

    def _connect(self, options: dict[str, Any], stopped: Callable[[], bool]) -> ServerConnection:
        try:
            options = options | current_credentials(self.path) | _FIXED
        except Exception as error:
            raise no_credentials(self.path, error) from error
        try:
            driver = psycopg.connect(**options)
        except psycopg.Error as error:
            raise unreachable(self.path, str(error)) from None
        # Ctrl-C could leave psycopg's own lock held, and the pool would use the connection again.
        driver.lock = Lock()
        connection = ServerConnection(driver, self.path)
        _connections.add(connection)
        weakref.finalize(connection, driver.close).atexit = False
        connection.stopped = stopped
        try:
            self._set_up(connection)
        except BaseException:
            connection.close()  # With unsent statements it is in a cycle, and would wait for the garbage collector.
            raise
        return connection

    def _set_up(self, connection: ServerConnection) -> None:
        info = connection.driver.info
        if (
            info.server_version < _OLDEST_SERVER * 10_000
            or info.parameter_status("server_encoding") != "UTF8"
        ):
            raise StoreError(
                f"{self.path}: dura needs PostgreSQL {_OLDEST_SERVER} or later, and a database in UTF8.",
                path=self.path,
            )
        kept_alive = connection.execute(_KEEPALIVES, self._options | {"process": info.backend_pid})
        self.identity = identity = connection.execute(IDENTITY).fetchone()
        self._identities.add(identity)
        connection.keeps_session = kept_alive.fetchone() is not None
        connection.has_seen_all = connection.keeps_session and len(self._identities) == 1


def _values(options: list[pq.ConninfoOption]) -> dict[str, Any]:
    return {each.keyword.decode(): each.val.decode(errors="replace") for each in options if each.val}


def _options(address: str) -> dict[str, Any] | None:
    try:
        return conninfo_to_dict(_OWN_OPTIONS.sub("", address).rstrip("?&"))
    except (psycopg.Error, UnicodeError):
        return None


def _close_in_child() -> None:
    """Close a forked child's copies of all connections, without a word to the server, whose sessions are the parent's."""
    with open(os.devnull, "rb") as nothing:
        for connection in list(_connections):
            with suppress(psycopg.Error):
                os.dup2(nothing.fileno(), connection.driver.fileno(), inheritable=False)
            connection.close()


at_fork(after_in_child=_close_in_child)
