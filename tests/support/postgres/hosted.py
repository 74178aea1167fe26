"""A server that is set up like a hosted one: no superuser, PgBouncer in transaction mode, timeouts and few connections."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final, Self

import psycopg
import pytest

from support.postgres.server import AS_NOBODY, LocalServer, plain_connection
from support.processes.waiting import wait_until

POOLED: Final = "&port=6432"
"""Leads an address through `pgbouncer`."""

_ROLE: Final = """
    CREATE ROLE shop LOGIN CONNECTION LIMIT 25;
    ALTER DATABASE postgres OWNER TO shop;
    ALTER ROLE shop SET statement_timeout = '5s';
    ALTER ROLE shop SET idle_in_transaction_session_timeout = '10s';
    ALTER ROLE shop SET idle_session_timeout = '60s';
"""


@contextmanager
def pgbouncer(server: LocalServer, *, user: str, sessions: int, more: str = "") -> Iterator[None]:
    """Inside the block, PgBouncer gives each transaction the next of its sessions. `more` has further settings."""
    program = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
    if program is None:
        pytest.fail(
            "PgBouncer is not installed: `apt install pgbouncer`, or `brew install pgbouncer`", pytrace=False
        )
    settings = server.folder / "pgbouncer.ini"
    settings.write_text(
        f"[databases]\n* = host={server.folder} user={user}\n"
        f"[pgbouncer]\nunix_socket_dir = {server.folder}\nlisten_port = 6432\nauth_type = any\npool_mode = transaction\n"
        f"default_pool_size = {sessions}\nserver_round_robin = 1\nserver_idle_timeout = 30\nmax_client_conn = 500\n{more}\n"
    )
    with subprocess.Popen([program, "-q", settings], **AS_NOBODY) as process:
        try:
            wait_until(lambda: psycopg.pq.PGconn.ping(f"{server.url}{POOLED}".encode()) == psycopg.pq.Ping.OK)
            yield
        finally:
            process.kill()


class HostedServer(LocalServer):
    """Its stores belong to the user `shop`, behind PgBouncer. `url` is the provider's, for the tests' own statements."""

    def __init__(self, **settings: object) -> None:
        super().__init__(max_connections=40, **settings)
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            super().__enter__()
            stack.callback(super().__exit__)
            with psycopg.connect(self.url) as provider:
                provider.execute(_ROLE)
            stack.enter_context(pgbouncer(self, user="shop", sessions=5))
            # These connections set a search_path, which must not stay in one of PgBouncer's sessions.
            stack.enter_context(pytest.MonkeyPatch.context()).setattr(
                "support.postgres.server.plain_connection",
                lambda address: plain_connection(address.replace(POOLED, "").replace("//shop@", "//dura@")),
            )
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _address(self, schema: str) -> str:
        return super()._address(schema).replace("//dura@", "//shop@").replace("&schema=", f"{POOLED}&schema=")
