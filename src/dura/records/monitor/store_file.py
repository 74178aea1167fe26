"""Where a snapshot was read from."""

from dura.base.runtime.lazy_dataclass import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class StoreServer:
    """The PostgreSQL server that a snapshot was read from."""

    host: str
    """The server's host name, or the folder of its socket."""
    port: int
    version: str
    is_replica: bool
    replicas: int
    """How many replicas are connected to the server."""
    lag_seconds: float | None
    """How many seconds this replica is behind.

    On a primary, it is the lag of the slowest replica. It is None if there is no replica, or if the lag is
    unknown.
    """
    may_write: bool
    """True if the user in the address has the permission to change tasks."""
    clock_offset: float
    """By how many seconds the server's clock is ahead of this machine's. It is 0 if you gave the monitor a clock."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StoreFile:
    """The file or database that a snapshot was read from."""

    path: str
    """The file's path, or the address without its password."""
    origin: str
    """`dura` if the store has this release's format. For an older format, it is `3.x`, `2.x` or `1.3.0`."""
    size: int
    """The size of the database in bytes. On PostgreSQL, it is the size of the store's tables and indexes."""
    wal_size: int
    """The size of SQLite's write-ahead log in bytes. It is 0 if there is no log, and on PostgreSQL."""
    reading: str
    """How the store was read.

    It is `live` if the store was shared with writers, `still` if it had no writer, or `copy` if the monitor
    read a private copy.
    """
    server: StoreServer | None = None
    """The PostgreSQL server, or None for a file."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LowDisk:
    """The space on the disk that holds a SQLite store, reported while that disk is nearly full."""

    free: int
    """How many bytes are left for users other than root."""
    size: int
    """The used and the free bytes together."""
