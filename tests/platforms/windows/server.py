"""A PostgreSQL server on the Linux side, for the tests that run under Wine."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager

from support.postgres.server import QUICK, LocalServer


@contextmanager
def postgres_server() -> Iterator[str]:
    """Inside the block, a server listens on a free port of the loopback interface. Gives its URL, for `DURA_TEST_SERVER`."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = LocalServer(listen_addresses="127.0.0.1", port=port, **QUICK)
    server.url += f"&port={port}"
    with server:
        yield f"postgresql://dura@127.0.0.1:{port}/postgres"
