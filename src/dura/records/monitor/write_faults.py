"""What keeps a store from being written."""

from typing import Final, Literal

from dura.base.runtime.lazy_dataclass import dataclass

LONG_LOCK_SECONDS: Final = 30.0
"""How long a lock may keep writers waiting before that is a problem."""

WriteCause = Literal["locked", "rows_locked", "full", "read_only", "disk_error"]


@dataclass(frozen=True, kw_only=True, slots=True)
class WriteFault:
    """A lock that blocks writes, or a pool whose writes fail."""

    cause: WriteCause
    """`locked` if the store is locked, or `rows_locked` if only some rows are locked on PostgreSQL.

    For failing writes, it is `full`, `read_only` or `disk_error`.
    """
    pid: int | None = None
    """The id of the process or server session that holds the lock, or of the pool's process.

    It is None if it is unknown.
    """
    command: str = ""
    """The name of that program without its arguments. It is empty if it is unknown."""
    seconds: float | None = None
    """For a lock, how many seconds it has lasted.

    This is the time since the last write to the file, or the age of the session's open transaction.
    """
    confirmed: bool = True
    """False for a lock that may have been taken only a moment ago.

    Take another snapshot some seconds later to find out.
    """
