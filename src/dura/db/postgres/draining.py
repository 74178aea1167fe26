"""Makes the application's connection usable again after dura's statements were interrupted or timed out."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Any, Final

import psycopg
from psycopg import pq

DRAIN_SECONDS: Final = 3.0
"""Seconds that the server gets to finish or cancel the statements in progress."""

_CANCEL_SECONDS: Final = 0.1
"""Seconds of silence before each cancel request.

The request is repeated, because the server ignores one that arrives between two statements.
"""


def cancel_and_drain(driver: psycopg.Connection[Any], wait: Callable[[float, bool], bool]) -> None:
    """Cancel the statements in progress, and discard their results.

    The caller then rolls back to its savepoint. If the server does not answer, the connection is cut, as if
    the network had failed. Otherwise the application could commit half an operation, or mistake dura's
    results for those of its own next statement.
    """
    drained = False
    try:
        with suppress(psycopg.Error):
            drained = _drain(driver, wait)
    finally:
        if not drained:
            _disconnect(driver.pgconn)


def _drain(driver: psycopg.Connection[Any], wait: Callable[[float, bool], bool]) -> bool:
    libpq, deadline = driver.pgconn, monotonic() + DRAIN_SECONDS
    if libpq.pipeline_status:
        libpq.pipeline_sync()  # The interrupt may have come before the exchange's own sync.
    while libpq.status == pq.ConnStatus.OK and (left := deadline - monotonic()) > 0:
        unsent = libpq.flush()
        if unsent or libpq.is_busy():
            if wait(_CANCEL_SECONDS, bool(unsent)):
                libpq.consume_input()
            elif psycopg.capabilities.has_cancel_safe():  # Before libpq 17, cancelling has no time limit.
                with suppress(psycopg.OperationalError):
                    driver.cancel_safe(timeout=left)
        elif libpq.get_result() is None:
            with suppress(psycopg.OperationalError):  # More results follow.
                libpq.exit_pipeline_mode()
                return True
    return False


def _disconnect(libpq: pq.abc.PGconn) -> None:
    with suppress(psycopg.Error, OSError):
        with socket.socket(fileno=socket.dup(libpq.socket)) as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)
        while True:
            # This raises after the last byte, and libpq then marks the connection as bad.
            libpq.consume_input()
    if libpq.status != pq.ConnStatus.BAD:
        libpq.finish()  # On Windows, libpq does not treat the failed read as a lost connection.
