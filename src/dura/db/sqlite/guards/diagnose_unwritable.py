"""Finds out why a file cannot be written, without writing or locking it."""

import time
from dataclasses import replace

from dura.base.system.processes.processes import command_of
from dura.db.concurrency.lock_timeout import LockWatch
from dura.db.sqlite import pool_liveness
from dura.db.sqlite.file_changes import StoreFiles
from dura.records import WriteFault


class FileFaults:
    """Detects why a file cannot be written, by comparing its state between the monitor's snapshots."""

    def __init__(self) -> None:
        self._watch = LockWatch()
        self._last: tuple[int | None, StoreFiles | None, object] = (None, None, None)

    def detect(self, files: StoreFiles, version: object) -> tuple[WriteFault, ...]:
        """Return the faults that pools report, plus the holder of the write lock if it is not committing anything.

        Args:
            files: The current state of the store's files.
            version: A value that changes with every commit, and may change without one. `files` alone is not
                enough, because a large transaction writes to the log before it commits.
        """
        reported = pool_liveness.reported_faults(files.path)
        found = [WriteFault(cause=cause, pid=pid) for cause, pid in reported.items() if cause != "locked"]
        pid = pool_liveness.write_lock_holder(files.path)
        last_pid, last_files, last_version = self._last
        self._last = pid, files, version
        lock = None
        if pid is not None:
            written = max(files.database.modified, files.log.modified if files.log else 0)
            held = WriteFault(cause="locked", pid=pid, command=command_of(pid))
            is_same = pid == last_pid and (files == last_files or version == last_version)
            lock = self._watch.judge(replace(held, seconds=(time.time_ns() - written) / 1e9), is_same=is_same)
            if "locked" in reported:
                lock = replace(lock or held, confirmed=True)
        elif "locked" in reported:
            lock = WriteFault(cause="locked")  # The holder may be in another container.
        return (*found, lock) if lock else tuple(found)
