"""Conversations on DBOS, on a file with a write-ahead log, which it polls every 10 ms instead of every second."""

from benchmarks.adapters import dbos_chat, dbos_wal


class System(dbos_chat.System):
    """See `Chat`."""

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        dbos_wal.switch_to_wal(path)
        super().__init__(path, synchronous, workers)
        self.poll_seconds = 0.01
