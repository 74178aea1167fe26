"""Closes SQLite connections before a fork, because a connection must not be carried across one.

The child does not hold the file locks that an inherited connection assumes, so its writes could be lost.
Before a fork, this module therefore waits for running operations and closes all connections. For each "owner"
(an object that has connections), it waits up to 5 s for queued writes, and up to 5 s more for other
operations. Parent and child open new connections when they need them. A connection that is in use for longer
stays open: the child never uses or closes it, and gets an error if it opens that file.

Connections are found through `owners` or, if the owner was dropped without `close`, through a list of all
connections.
"""

import os
import sqlite3
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol

from dura.base.runtime.locks import Lock, RLock
from dura.base.system.files.files import file_uri
from dura.base.system.processes.processes import at_fork
from dura.errors import StoreError

_PATIENCE: Final = 5.0
"""Maximum seconds for each wait before a fork."""


class _OpeningAndClosing:
    """Holds the lock that serializes opening and closing connections. A forked child replaces the lock.

    If two connections closed at once, each might assume that the other stays open, and neither would remove
    the write-ahead log. A child forked at that moment would also find SQLite's internal locks held forever. A
    thread that also needs `ConnectionSlot.busy` must take that lock first.
    """

    lock = RLock()


opening_and_closing: Final = _OpeningAndClosing()


class Forkable(Protocol):
    """An object whose connections must be closed before a fork."""

    def before_fork(self, patience: float, resumptions: list[Callable[[], None]]) -> bool:
        """Close the connections that become idle within `patience` seconds, and return whether all are closed.

        Callbacks that the parent must run after the fork are appended to `resumptions`.
        """

    def after_fork_in_child(self) -> None:
        """Start without connections, in the child."""


owners: Final[weakref.WeakSet[Forkable]] = weakref.WeakSet()
"""The objects whose connections are closed before a fork. Hold `opening_and_closing.lock` to add one."""


class _Connection(sqlite3.Connection):
    """A connection to which weak references are possible."""

    __slots__ = ("__weakref__", "path")

    path: str


_connections: list[weakref.ref[_Connection]] = []
"""Weak references to all connections that `connect` has opened.

They have no callbacks, because an exception that a signal handler raised inside a callback would be lost.
"""

_lock = Lock()
_shared: Final[dict[tuple[int, int], list[_Connection]]] = {}
"""Connections of the parent that this child must never use or close, by the device and inode of their files."""


class _Fork(threading.local):
    """What the calling thread has to undo after its fork."""

    def __init__(self) -> None:
        self.resumptions: list[Callable[[], None]] = []
        """Callbacks that the parent runs after the fork."""
        self.has_lock = False
        """Whether this thread holds `opening_and_closing.lock`."""


_fork = _Fork()


def connect(path: str, options: str, *, timeout: float) -> sqlite3.Connection:
    """Open a connection in autocommit mode.

    Args:
        path: The file's absolute path.
        options: The query string of SQLite's URI, for example `mode=rw`.
        timeout: How long SQLite waits for other processes' locks, in seconds.

    Raises:
        StoreError: This process was forked while its parent used the file.
    """
    if _shared:
        _refuse_shared(path)
    connection = sqlite3.connect(
        f"{file_uri(path)}?{options}",
        uri=True,
        isolation_level=None,
        timeout=timeout,
        check_same_thread=False,
        cached_statements=256,
        factory=_Connection,
    )
    # Unwrap the proxy of a tracing library, which would record a trace for every poll for work.
    while hasattr(connection, "__wrapped__"):
        connection = connection.__wrapped__
    connection.path = path
    with _lock:
        _add(connection)
    return connection


def _add(connection: _Connection) -> None:
    global _connections
    _connections = [each for each in _connections if each() is not None]
    _connections.append(weakref.ref(connection))


def _existing() -> list[_Connection]:
    return [connection for each in _connections if (connection := each()) is not None]


def _refuse_shared(path: str) -> None:
    with suppress(OSError):
        found = os.stat(path)
        if (found.st_dev, found.st_ino) in _shared:
            raise StoreError(
                f"{path}: this process was forked while its parent was using the store, so SQLite "
                "cannot tell the two processes apart. Nothing was read or written. Fork while no call "
                "to dura is in progress, or start the process with multiprocessing's 'spawn' or with "
                "subprocess.",
                path=path,
            )


def _before() -> None:
    """Wait for other threads to leave SQLite, keep them out until the fork is done, and close every connection."""
    seen: list[Forkable] = []
    closed = True
    while True:
        _fork.has_lock = opening_and_closing.lock.acquire(timeout=_PATIENCE)
        # Owners that were created while we waited for the earlier owners may have connections too.
        new = [owner for owner in tuple(owners) if owner not in seen]
        if not new:
            break
        if _fork.has_lock:
            _fork.has_lock = False
            opening_and_closing.lock.release()
        seen += new
        for owner in new:
            closed = owner.before_fork(_PATIENCE, _fork.resumptions) and closed
    if closed:
        # Any connection that is still open was dropped by its owner, so nobody is using it.
        for connection in _existing():
            with suppress(sqlite3.Error):
                connection.close()


def _in_parent() -> None:
    if _fork.has_lock:
        _fork.has_lock = False
        opening_and_closing.lock.release()
    while _fork.resumptions:
        _fork.resumptions.pop()()


def _in_child() -> None:
    global _lock
    _lock = Lock()
    opening_and_closing.lock = RLock()
    _fork.has_lock = False
    _fork.resumptions.clear()
    for connection in _existing():
        with suppress(sqlite3.Error, OSError):
            connection.total_changes  # noqa: B018 - raises if the connection is closed
            found = os.stat(connection.path)
            _shared.setdefault((found.st_dev, found.st_ino), []).append(connection)
    for owner in tuple(owners):
        owner.after_fork_in_child()


at_fork(before=_before, after_in_parent=_in_parent, after_in_child=_in_child)
