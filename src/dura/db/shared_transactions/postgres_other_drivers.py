"""Lets dura write inside a SQLAlchemy transaction on a "foreign" driver: asyncpg, async psycopg or psycopg2.

Statements are sent one at a time through the DBAPI cursor that SQLAlchemy provides for each driver. They
bypass SQLAlchemy's `Connection`, whose log and errors would quote their values. For an async driver, all this
runs inside `run_sync`.
"""

import asyncio
import re
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from contextvars import Context
from decimal import Decimal
from typing import Any, Final, cast

from psycopg import pq

from dura.db.connection import Values
from dura.db.postgres import schema
from dura.db.postgres.binding import bind
from dura.db.postgres.connect import IDENTITY, Server
from dura.db.postgres.connection import ANSWER_SECONDS, Rows, ServerConnection
from dura.db.postgres.dialect import translate
from dura.db.postgres.translate_errors import Unreachable, server_error, unreachable
from dura.db.shared_transactions import postgres_app_connection
from dura.db.shared_transactions.unwrap_connection import driver_connection, foreign_connection
from dura.db.statement import for_postgres
from dura.db.tables import schema_version
from dura.errors import EngineError, StoreError
lazy from dura.db.shared_transactions.greenlet_wait import off_loop

_PLACEHOLDER: Final = re.compile(r"""'[^']*'|"[^"]*"|--[^\n]*|\$(\d+)""")

_CASTS: Final = {0: "", 16: "::boolean", 20: "::bigint", 23: "::integer", 701: "::float8", 1700: "::numeric"}
"""The SQL cast for each PostgreSQL type id that `bind` chooses."""


def find_store(given: object, address: str) -> Server | None:
    """Return the store's server if the application's connection shows that the store exists and needs no upgrade."""
    if (connection := foreign_connection(given)) is None:
        return None
    server = Server(address)
    foreign = ForeignConnection(connection, server.path)
    if not foreign.in_transaction or not foreign.is_at(server):
        return None
    foreign.execute("SAVEPOINT dura")
    try:
        version = schema.require_store(cast("ServerConnection", foreign), server)
    except Unreachable:
        raise
    except StoreError:
        return None
    finally:
        foreign.execute_script("ROLLBACK TO dura; RELEASE dura")  # Free locks that would block an upgrade.
    return server if version == schema_version.VERSION else None


class ForeignConnection:
    """Wraps a SQLAlchemy `Connection` in the part of the `ServerConnection` interface that `join` uses.

    `path` names the store in error messages.
    """

    text_factory = str

    def __init__(self, connection: Any, path: str) -> None:
        self.path = path
        self.answer_seconds = ANSWER_SECONDS
        """How long to wait for an answer before the connection counts as broken."""
        self._connection = connection
        self._driver = driver_connection(connection)
        self._dbapi = connection.connection.dbapi_connection
        self._is_asyncpg = connection.dialect.driver == "asyncpg"
        self._is_cut = False

    @property
    def in_transaction(self) -> bool:
        """Whether the next statement belongs to a transaction that the application commits."""
        if not self._dbapi.autocommit:
            return True
        if self._is_asyncpg:
            return bool(self._driver.is_in_transaction())
        return bool(self._driver.info.transaction_status != pq.TransactionStatus.IDLE)

    def is_at(self, server: Server) -> bool:
        """Whether the connection is known to use the address of `server`. If not, it may still lead there."""
        try:
            return server.is_at(self.options())
        except AttributeError:  # asyncpg keeps its address under private names.
            return False

    def options(self) -> dict[str, Any]:
        """Return libpq's options for another connection like this one. SQLAlchemy's URL lacks the `connect_args`."""
        if self._is_asyncpg:
            place, given = self._driver._addr, self._driver._params  # noqa: SLF001 - it has no public way
            host, port = place.rsplit("/.s.PGSQL.", 1) if isinstance(place, str) else place
            password = None if callable(given.password) else given.password
            found = {"host": host, "dbname": given.database, "user": given.user}
        else:
            info = self._driver.info
            port, password = info.port, info.password
            found = info.get_parameters() if self._connection.dialect.is_async else info.dsn_parameters
        known = {each.keyword.decode() for each in pq.Conninfo.get_defaults()}  # psycopg2 has its own libpq.
        found |= {"port": str(port), "password": password}
        return {key: value for key, value in found.items() if value and key in known}

    def wait_for[R](self, function: Callable[[], R]) -> R:
        """Call a blocking function, without blocking the event loop of an async driver."""
        if not self._connection.dialect.is_async:
            return function()
        return off_loop(function)

    def require_fit(self, server: Server, own_identity: Callable[[], Any], *, writes: bool) -> None:
        """Raise unless the transaction is on the store's database, with a usable isolation level and encoding."""
        *identity, isolation, encoding = self.execute(
            f"{IDENTITY}, current_setting('transaction_isolation'), current_setting('client_encoding')"
        ).fetchone()
        if tuple(identity) != server.identity and not self.is_at(server):
            postgres_app_connection.require_same(server, identity, lambda: self.wait_for(own_identity))
        postgres_app_connection.require_settings(
            server, isolation, encoding.replace("UTF8", "utf-8"), writes=writes
        )

    def execute(self, sql: str, values: Values = ()) -> Rows:
        """Execute a statement, with `?` or `:name` for values."""
        return self.executemany(sql, (values,))

    def execute_routine(self, sql: str, *values: Any) -> Rows:
        """Execute a statement. Unlike `ServerConnection`, this class does not cache bound statements."""
        return self.execute(sql, values)

    def execute_script(self, sql: str) -> None:
        """Execute a rollback script, unless the connection was invalidated, which has ended its transaction."""
        for statement in () if self._connection.invalidated else sql.split(";"):
            self.execute(statement)

    def executemany(self, sql: str, each: Iterable[Values]) -> Rows:
        """Execute a statement once for each set of values."""
        (text, names), rows, count = translate(for_postgres(sql)), [], 0
        for values in each:
            ordered = [values[name] for name in names] if isinstance(values, dict) else values
            found, changed = self._exchange(*self._for_driver(text, ordered))
            count += max(changed, 0)
            # Convert booleans and decimals to integers, which is what SQLite returns.
            rows += [tuple(int(v) if isinstance(v, bool | Decimal) else v for v in row) for row in found]
        return _Fetched(rows, count)

    def send(self) -> None:
        """Do nothing, since this class does not buffer statements."""

    discard = send

    def _for_driver(self, text: bytes, values: Iterable[Any]) -> tuple[str, tuple[Any, ...] | None]:
        sql, (_, texts, types) = text.decode(), bind(text, values)
        if not types:
            return sql, None
        if not self._is_asyncpg:
            sql, values = sql.replace("%", "%%"), [None if each is None else each.decode() for each in texts]

        def place(found: re.Match[str]) -> str:
            if found[1] is None:
                return found[0]
            return (found[0] if self._is_asyncpg else "%s") + _CASTS[types[int(found[1]) - 1]]

        return _PLACEHOLDER.sub(place, sql), tuple(values)

    def _exchange(self, sql: str, values: tuple[Any, ...] | None) -> tuple[list[Any], int]:
        timer = self._start_timer()
        try:
            with closing(self._dbapi.cursor()) as cursor:
                cursor.execute(sql, values)
                return cursor.fetchall() if cursor.description else [], cursor.rowcount
        except (self._connection.dialect.dbapi.Error, ConnectionError) as error:
            failure = self._translated(error)
        except BaseException:
            # A cancellation leaves the connection's state unknown, so invalidate it, as SQLAlchemy does.
            self._connection.invalidate()
            raise
        finally:
            timer.cancel()
        # Raised outside `except`, so that the driver's error, which quotes values, is not chained.
        raise failure

    def _start_timer(self) -> asyncio.TimerHandle | threading.Timer:
        if self._connection.dialect.is_async:
            # Use an empty context, so that replay does not mistake this timer for one that the task started.
            return Context().run(asyncio.get_running_loop().call_later, self.answer_seconds, self._cut)
        timer = threading.Timer(self.answer_seconds, self._cut)
        timer.daemon = True
        timer.start()
        return timer

    def _cut(self) -> None:
        """Cut the connection, so that the driver stops waiting. A hung server would not answer a cancel request."""
        self._is_cut = True
        if self._is_asyncpg:
            self._driver.terminate()
        elif not self._driver.closed:
            with suppress(OSError), socket.socket(fileno=socket.dup(self._driver.fileno())) as copy:
                copy.shutdown(socket.SHUT_RDWR)

    def _translated(self, error: Exception) -> EngineError:
        code = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or ""
        message = str(error.__cause__ or error).partition("\n")[0]
        is_closed = self._driver.is_closed() if self._is_asyncpg else self._driver.closed
        if not (is_closed or self._is_cut or isinstance(error, ConnectionError)):
            return server_error(self.path, code, message)
        # The other connections in SQLAlchemy's pool are probably lost too. SQLAlchemy makes the same call
        # when it notices a disconnect itself.
        with suppress(AttributeError, TypeError):
            self._connection.engine.pool._invalidate(self._connection.connection)  # noqa: SLF001 - `dispose` would replace the pool
        self._connection.invalidate()
        why = f"no reply from the server within {self.answer_seconds:.0f} s" if self._is_cut else message
        return unreachable(self.path, why, code)


class _Fetched(Rows):
    rowcount = 0

    def __init__(self, rows: list[Any], count: int) -> None:
        self._rows, self.rowcount = iter(rows), count
