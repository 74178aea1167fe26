"""Sets and reads the durability of connections that a system opens by itself.

It replaces `sqlite3.connect` in the measured process, so that it can set the level of `synchronous` for systems that have no
option for it, and read it back from the connections that did the work.
"""

import functools
import os
import sqlite3
import sys
import threading
import weakref
from typing import Any, Final

_LEVELS: Final = {0: "OFF", 1: "NORMAL", 2: "FULL", 3: "EXTRA"}


class Watch:
    """Remembers the SQLite connections that this process opens.

    Args:
        at_commit: Whether to read each connection after its first commit, in place of `read_back`. If the system's
            threads still use a connection, reading it from outside can stop them all until its busy timeout.
    """

    def __init__(self, *, at_commit: bool = False) -> None:
        self._at_commit = at_commit
        self.synchronous: str | None = None
        """The level to set on each new connection; None to leave it."""
        self._connections: list[tuple[int, weakref.ref[sqlite3.Connection]]] = []
        self._closing = threading.RLock()
        """Python crashes if one thread closes a connection while another executes on it."""
        self._levels: set[str] = set()
        self._journals: set[str] = set()

    def install(self) -> None:
        """Replace `sqlite3.connect`."""
        module: Any = sys.modules["sqlite3"]
        watch, original = self, module.connect

        @functools.cache
        def watched(factory: Any) -> type:
            class Watched(factory):  # type: ignore[misc]
                """Allows weak references, and is not closed while it is read back."""

                def close(self) -> None:
                    with watch._closing:
                        super().close()

            class ReadAtCommit(factory):  # type: ignore[misc]
                is_read = False

                def commit(self) -> None:
                    super().commit()
                    if (
                        not self.is_read and watch.synchronous == "FULL"
                    ):  # Otherwise the store is being filled.
                        self.is_read = watch._read(self)

            return ReadAtCommit if watch._at_commit else Watched

        def connect(*args: Any, factory: Any = module.Connection, **options: Any) -> Any:
            connection = original(*args, factory=watched(factory), **options)
            watch._opened(connection)
            return connection

        module.connect = sys.modules["sqlite3.dbapi2"].connect = connect  # type: ignore[attr-defined]

    def _opened(self, connection: sqlite3.Connection) -> None:
        if not self._at_commit:
            self._connections.append((threading.get_ident(), weakref.ref(connection)))
        if self.synchronous is not None:
            connection.execute(f"PRAGMA synchronous={self.synchronous}")

    def forget(self) -> None:
        """Forget the connections so far, which filled the store."""
        self._connections.clear()

    def read_back(self, *, mine: bool) -> None:
        """Read the level of this thread's connections (`mine`), or of all that allow other threads."""
        for thread, reference in tuple(self._connections):
            connection = reference()
            if connection is None or (mine and thread != threading.get_ident()):
                continue
            with self._closing:
                self._read(connection)

    def _read(self, connection: Any) -> bool:
        """Returns False if the connection is closed, or bound to another thread, which has read it already."""
        try:
            self._levels.add(_LEVELS[connection.execute("PRAGMA synchronous").fetchone()[0]])
            # Its own thread may have switched it to bytes for a moment.
            self._journals.add(os.fsdecode(connection.execute("PRAGMA journal_mode").fetchone()[0]))
        except sys.modules["sqlite3"].Error:
            return False
        return True

    def add(self, durability: dict[str, list[str]]) -> None:
        """Add the levels that another process has read."""
        self._levels.update(durability["synchronous"])
        self._journals.update(durability["journal"])

    def durability(self) -> dict[str, list[str]]:
        """All levels that were read."""
        return {"synchronous": sorted(self._levels), "journal": sorted(self._journals)}

    def verify(self, journal: str) -> None:
        """Check that every connection that was read had `synchronous=FULL` and this journal mode.

        Raises:
            RuntimeError: One had not, or none was read.
        """
        if (self._levels, self._journals) != ({"FULL"}, {journal}):
            raise RuntimeError(f"expected FULL and {journal}, but read back {self.durability()}")
