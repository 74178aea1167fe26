"""DBOS on a file that was switched to a write-ahead log. DBOS has no option for it, but the file keeps the mode."""

import sqlite3
from contextlib import closing

from benchmarks.adapters import dbos


class System(dbos.System):
    """DBOS."""

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        switch_to_wal(path)
        super().__init__(path, synchronous, workers)


def switch_to_wal(path: str) -> None:
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA journal_mode=WAL")
