"""A connection to the server, as shared operations expect it (see `store/connection.py`).

Statements are collected, and sent together when somebody looks at a result, or with the commit. So an operation that changes 500 rows
one by one needs one exchange with the server, not 500. Values are quoted by libpq and put into the text, which works through any pooler.
"""

from __future__ import annotations

import select
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from time import monotonic
from typing import Any, Final

import psycopg
from psycopg import pq
from psycopg.adapt import AdaptersMap, Loader, Transformer
from psycopg.pq.abc import PGresult

from dura.errors import NotStorable
from dura.store.connection import Values
from dura.store.postgres.dialect import translate
from dura.store.postgres.faults import Unreachable, commit_unknown, server_error, unreachable

ANSWER_SECONDS: Final = 30.0
"""How long a server may take to answer, apart from waiting for locks."""

LONG_ANSWER_SECONDS: Final = 6 * 3600.0
"""The same for statements that read or write the whole store."""

_STOPPED_SECONDS: Final = 2.0
"""How long a server may stay silent when the caller wants to stop. One attempt waits less than that for a lock."""


class _AsInteger(Loader):
    """Truth values and sums are whole numbers, as in SQLite."""

    def load(self, data: Any) -> int:
        text = bytes(data)
        return int(text == b"t") if text in (b"t", b"f") else int(text)


_ADAPTERS: Final = AdaptersMap(psycopg.adapters)
_ADAPTERS.register_loader("bool", _AsInteger)
_ADAPTERS.register_loader("numeric", _AsInteger)


class Rows:
    """The result of a statement, which is sent when the result is first used."""

    __slots__ = ("_connection", "_rows", "results")

    def __init__(self, connection: ServerConnection) -> None:
        self._connection = connection
        self._rows: Iterator[Any] | None = None
        self.results: list[PGresult] = []

    def _received(self) -> list[PGresult]:
        if not self.results:
            self._connection.send()
        return self.results

    @property
    def rowcount(self) -> int:
        """How many rows were changed."""
        return sum(result.command_tuples or 0 for result in self._received())

    def __iter__(self) -> Iterator[Any]:
        if self._rows is None:
            self._rows = iter(self._connection.load(self._received()[0]))
        return self._rows

    def fetchone(self) -> Any:
        """The next row, or None."""
        return next(iter(self), None)

    def fetchmany(self, count: int) -> list[Any]:
        """The next rows."""
        return list(islice(self, count))

    def fetchall(self) -> list[Any]:
        """The remaining rows."""
        return list(self)


class ServerConnection:
    """One thread uses it at a time. `path` names the store in errors. A `borrowed` one is the application's, and is never closed."""

    text_factory = str
    """Without effect: the server's text is always UTF-8."""

    def __init__(self, driver: psycopg.Connection[Any], path: str, *, borrowed: bool = False) -> None:
        self.driver = driver
        self.path = path
        self.borrowed = borrowed
        self.answer_seconds = ANSWER_SECONDS
        """How long to wait for an answer before the connection counts as broken."""
        self.stopped: Callable[[], bool] = bool
        """Whether the caller no longer wants to wait that long."""
        self.keeps_session = False
        """Whether it is known to lead to the server itself, not to a pooler."""
        self._libpq = driver.pgconn
        self._quote = pq.Escaping(self._libpq).escape_literal
        self._transformer = Transformer(_ADAPTERS)
        self._unsent: list[tuple[bytes, Rows]] = []

    @property
    def in_transaction(self) -> bool:
        """Whether the server has begun a transaction, which may have failed since."""
        return self._libpq.transaction_status in (pq.TransactionStatus.INTRANS, pq.TransactionStatus.INERROR)

    def is_idle(self) -> bool:
        """Whether it can be used for a new transaction. A server that ends a session says so, or closes the socket."""
        return self._libpq.transaction_status == pq.TransactionStatus.IDLE and not self.wait(0)

    def execute(self, sql: str, values: Values = ()) -> Rows:
        """Add a statement, with `?` or `:name` for values. Lists and tuples become arrays."""
        return self.executemany(sql, (values,))

    def executemany(self, sql: str, each: Iterable[Values]) -> Rows:
        """Add a statement once for each set of values."""
        (text, names), rows = translate(sql), Rows(self)
        for values in each:
            ordered = [values[name] for name in names] if isinstance(values, dict) else values
            self._unsent.append((text % tuple(map(self._literal, ordered)), rows))
        return rows

    def execute_script(self, sql: str) -> None:
        """Execute several statements now, without translating them."""
        self.send()
        self._exchange(sql.encode(), commits=False)

    def commit(self) -> None:
        """Send what is left, and commit.

        Raises:
            CommitUnknown: The connection broke. After any other error, nothing was committed.
        """
        ended = self.execute("COMMIT")
        self.send(commits=True)
        # The server reports no error for the COMMIT of a transaction that has failed.
        if ended.results[0].command_status != b"COMMIT":
            raise server_error(self.path, "25P02", "an earlier error has rolled the transaction back")

    def discard(self) -> None:
        """Forget the statements that were not sent."""
        self._unsent = []

    def send(self, *, commits: bool = False) -> None:
        """Execute the statements that were collected."""
        unsent, self._unsent = self._unsent, []
        if unsent:
            results = self._exchange(b"\n;".join([text for text, _ in unsent]), commits=commits)
            for (_, rows), result in zip(unsent, results, strict=True):
                rows.results.append(result)

    def load(self, result: PGresult) -> list[tuple[Any, ...]]:
        """The rows of a result."""
        self._transformer.set_pgresult(result)
        return self._transformer.load_rows(0, result.ntuples, tuple)

    def wait(self, seconds: float, events: int = select.POLLIN) -> bool:
        """Wait for the server to send something. Returns whether it has."""
        ready = select.poll()
        ready.register(self._libpq.socket, events)
        return bool(ready.poll(min(max(seconds, 0), LONG_ANSWER_SECONDS) * 1000))

    def close(self) -> None:
        """Close it. The server rolls back an open transaction."""
        self.driver.close()

    def _literal(self, value: Any) -> bytes:
        if isinstance(value, str):
            if "\0" in value:
                raise NotStorable("PostgreSQL cannot store a name or key with a NUL character. Leave it out.")
            try:
                return self._quote(value.encode())
            except psycopg.OperationalError as error:
                raise unreachable(self.path, str(error)) from None
        if value is None:
            return b"NULL"
        if isinstance(value, bool):
            return b"TRUE" if value else b"FALSE"
        if isinstance(value, int):
            return b"(%d)" % value
        if isinstance(value, float):
            return b"('%r'::float8)" % float(value)
        return b"ARRAY[%s]" % b",".join(map(self._literal, value)) if value else b"'{}'"

    def _exchange(self, text: bytes, *, commits: bool) -> list[PGresult]:
        broken = commit_unknown if commits else unreachable
        try:
            results = self._results(text)
        except BaseException as error:
            self.close()
            if isinstance(error, psycopg.OperationalError):
                raise broken(self.path, str(error)) from None
            raise
        for result in results:
            if result.status == pq.ExecStatus.FATAL_ERROR:
                # Not the details, which quote values.
                code, message, severity = (
                    (result.error_field(pq.DiagnosticField[field]) or b"").decode(errors="replace")
                    for field in ("SQLSTATE", "MESSAGE_PRIMARY", "SEVERITY_NONLOCALIZED")
                )
                if severity != "ERROR" or code.startswith("08"):
                    self.close()
                    raise broken(self.path, message or "the server has closed the connection")
                refusal = server_error(self.path, code, message)
                if isinstance(refusal, Unreachable):
                    self.close()
                raise refusal
        return results

    def _results(self, text: bytes) -> list[PGresult]:
        """Ask libpq itself, because psycopg's cursors would wait for ever for a server that hangs."""
        libpq, deadline = self._libpq, monotonic() + self.answer_seconds
        results: list[PGresult] = []
        libpq.send_query(text)
        while libpq.flush():
            self._receive(deadline, select.POLLIN | select.POLLOUT)
        while True:
            while libpq.is_busy():
                self._receive(deadline, select.POLLIN)
            if (result := libpq.get_result()) is None:
                return results
            results.append(result)

    def _receive(self, deadline: float, events: int) -> None:
        while not self.wait(min(deadline - monotonic(), _STOPPED_SECONDS), events):
            if (late := monotonic() - deadline) >= 0 or self.stopped():
                raise psycopg.OperationalError(f"no answer within {self.answer_seconds + late:.0f} s")
        self._libpq.consume_input()
