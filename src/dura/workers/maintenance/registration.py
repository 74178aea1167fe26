"""Maintains a pool's row in the store, which tells the monitor which tasks the pool serves, even when idle.

The pool never depends on the row: a failed write is retried later, and no write waits for long. While the
pool's writes fail, it tells the monitor so by holding a lock (`FaultReport`).
"""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, Final

from dura.base.address import is_server
from dura.base.clock import seconds_between
from dura.base.ids import new_id
from dura.base.log import logger_of
from dura.db.backend import PATIENCE, Backend, PoolLock
from dura.db.pool_numbers import file_name
from dura.errors import EngineError, StoreBusy
from dura.records import write_faults
from dura.records.write_faults import WriteCause
from dura.store import pools
from dura.store.pools import HEARTBEAT_SECONDS, PoolFacts
from dura.workers.maintenance.takeover import prune_pools
from dura.workers.task_handler import TaskHandler, first_line
from dura.workers.worker import WorkerOptions

logger = logger_of("dura.workers")

DURA_VERSION: Final = "3.0.0.dev0"
"""dura's version.

It is hard-coded because reading the package metadata takes as long as starting a pool. A test checks that the
two agree.
"""

STOP_SECONDS: Final = 1.0
"""Seconds that a pool waits for a locked store to record its stop. Without that record, it appears to have died."""

_SHOWN_SECONDS: Final = 30.0
"""Seconds for which a disk failure is reported before a test write checks whether it persists."""


class Registration:
    """Writes and refreshes one pool's row in the store. `lock_suffix` is the `suffix` of its `PoolLock`."""

    def __init__(self, options: WorkerOptions, worker_ids: Sequence[str], lock_suffix: str) -> None:
        self._database = database = options.engine.database
        self._schedules, self._is_draining = options.schedules, options.stop_event.is_set
        self._supervision = options.supervision
        self._outage = options.outage
        handlers, queues = options.task_handlers, options.queues
        definitions = {name: _definition(name, handlers[name], queues) for name in options.runnable_names}
        self._facts = PoolFacts(
            pool_id=new_id(),
            host=socket.gethostname(),
            pid=os.getpid(),
            version=DURA_VERSION,
            lock_number=lock_suffix.removeprefix("~") or None,
            file=None if is_server(database.path) else file_name(database.path),
            workers=json.dumps(list(worker_ids)),
            concurrency=options.concurrency if options.async_names else None,
            queues=None if queues is None else json.dumps(sorted(set(queues))),
            tasks=json.dumps({name: name in options.async_names for name in options.runnable_names}),
            schedules=json.dumps(sorted(options.schedules)),
            definitions=json.dumps({name: each for name, each in definitions.items() if each is not None}),
            fingerprints=json.dumps(_fingerprints(options)),
            # Only the handlers of applications describe themselves, and their pools renew leases.
            renews_leases=int(any(handlers[name].describe for name in options.runnable_names)),
        )
        self._seen_at: str | None = None
        """The store's time when the row was last known to be current, or None if it has to be written."""
        self._has_pruned = False
        """Whether `_renew` has pruned the rows of old pools.

        The pruning in `_begin` does not count, because the rows of this pool's predecessors become outdated
        only once its own row exists.
        """
        self._faults = FaultReport(database, self._test_writing)
        self._failures = self._pause = 0
        """The number of consecutive failed writes, and how many calls of `renew` to skip before the next try."""

    def start(self) -> None:
        """Write the row, if the store can be written at once."""
        self._briefly(self._begin, PATIENCE)

    def renew(self, blocked: str | None = None) -> None:
        """Update the pool's row if it has changed or a heartbeat is due. Call this about once a second.

        `blocked` is JSON that describes what blocks the pool's event loop, if anything does.
        """
        facts = self._facts._replace(blocked=blocked, schedules=json.dumps(sorted(self._schedules)))
        facts = facts._replace(serving_failure=self._outage.stored())
        if facts.draining_at is None and self._is_draining():
            now = self._database.now()
            # A supervisor records the stop too, but it finds no row if this process has not been able to register yet.
            is_stop = self._supervision is None or self._supervision.is_asked_to_stop
            facts = facts._replace(draining_at=now, stop_asked_at=now if is_stop else None)
        if facts != self._facts:
            self._facts, self._seen_at = facts, None
        with suppress(EngineError):
            self._faults.renew()
        if self._pause:
            self._pause -= 1
        else:
            self._try(self._renew)

    def stop(self, patience: float = STOP_SECONDS) -> None:
        """Record that the pool has stopped cleanly, if that is possible within `patience` seconds."""
        self._faults.stop()
        self._facts = self._facts._replace(blocked=None)
        self._briefly(partial(self._write, patience, stopped=True), patience)

    def _begin(self) -> None:
        # A dead pool's time of death is read from the runs that it has left behind. Record that time now,
        # because it is lost once this pool's workers take those runs.
        prune_pools(self._database, self._database.now())
        self._write()

    def _test_writing(self) -> None:
        # Ignore the error here, since the workers log their own failed writes.
        with suppress(EngineError):
            self._write()

    def _briefly(self, write: Callable[[], None], seconds: float) -> None:
        deadline = monotonic() + seconds
        with self._database.reconnecting_until(lambda: monotonic() >= deadline):
            self._try(write)

    def _try(self, write: Callable[[], None]) -> None:
        try:
            write()
        except EngineError as error:
            # Warn only once, and not about a locked or unreachable store, which the workers report.
            if not (self._failures or isinstance(error, StoreBusy) or self._database.was_unavailable(error)):
                logger.warning(
                    "this pool is running, but could not register itself in the store, so the monitor may "
                    "not show it: %s",
                    error,
                )
            self._pause = min(2**self._failures - 1, int(HEARTBEAT_SECONDS))
            self._failures += 1
        else:
            self._failures = 0

    def _renew(self) -> None:
        database, now = self._database, self._database.now()
        if self._seen_at is None:
            self._write()
        elif abs(seconds_between(self._seen_at, now)) >= HEARTBEAT_SECONDS:
            # A failover or a restored backup may have lost the row.
            if self._facts.lock_number and database.read(
                partial(pools.is_registered, pool_id=self._facts.pool_id)
            ):
                self._seen_at = now
            else:
                self._write()
            # Prune again, because that is the only way to notice a pool that has died while it was idle.
            self._has_pruned = False
        if not self._has_pruned:
            prune_pools(database, now)
            self._has_pruned = True

    def _write(self, patience: float = PATIENCE, *, stopped: bool = False) -> None:
        now = self._database.now()
        self._facts = self._facts._replace(started_at=self._facts.started_at or now)
        self._database.write(partial(pools.register, pool=self._facts, stopped=stopped), patience=patience)
        self._seen_at = now


class FaultReport:
    """Tells the monitor that this process cannot write to the store, by holding a `Backend.fault_lock`.

    It does nothing until a write has failed.

    Args:
        database: The store.
        write: A function that makes a small test write, and raises no store errors.
    """

    def __init__(self, database: Backend, write: Callable[[], None]) -> None:
        self._database, self._write = database, write
        self._cleared = database.failed_write
        """The last failed write whose cause is known to be over."""
        self._locked: tuple[int, float] | None = None
        """While the store is locked: its `data_version`, and the monotonic time at which that value was first seen."""
        self._cause: WriteCause | None = None
        self._lock: PoolLock | None = None

    def renew(self) -> None:
        """Take, change or release the fault lock, according to the latest write. Call this about once a second."""
        failed = self._database.failed_write
        if failed is None or failed is self._cleared:
            return
        cause, at = failed
        if cause == "locked" or monotonic() - at >= _SHOWN_SECONDS:
            self._write()
            if self._database.failed_write is failed:
                self._cleared, self._locked = failed, None
                self.stop()
                return
        if cause == "locked" and not self._has_stood_still():
            self.stop()
        elif cause != self._cause:
            self.stop()
            self._cause, self._lock = cause, self._database.fault_lock(cause)

    def stop(self) -> None:
        """Release the fault lock, so that the monitor no longer shows a write failure."""
        lock, self._lock, self._cause = self._lock, None, None
        if lock is not None:
            lock.release()

    def _has_stood_still(self) -> bool:
        """Whether no process has committed for a long time, which means that the write lock is stuck.

        A timeout alone does not prove that, since a short wait can keep losing to other busy writers.
        """
        version = self._database.data_version()
        if self._locked is None or self._locked[0] != version:
            self._locked = version, monotonic()
        return monotonic() - self._locked[1] >= write_faults.LONG_LOCK_SECONDS


def register_stop(database: Backend, pids: Sequence[int]) -> bool:
    """Record that a supervisor has asked these processes to stop.

    Returns False if the store could not be written at once.

    They cannot be relied on to do that themselves, since a step may keep the interpreter lock.
    """
    with suppress(EngineError), database.reconnecting_until(lambda: True):
        database.write(partial(pools.note_stop, host=socket.gethostname(), pids=pids), patience=PATIENCE)
        return True
    return False


def _fingerprints(options: WorkerOptions) -> dict[str, str]:
    """Return the code fingerprint of each task that can have patches, by task name, including former names."""
    known: dict[int, Any] = {}
    return {
        name: fingerprint(known)
        for name in options.runnable_names
        if (fingerprint := options.task_handlers[name].fingerprint) is not None
    }


def _definition(name: str, handler: TaskHandler, queues: Sequence[str] | None) -> dict[str, Any] | None:
    """Return the definition that others need to spawn the task by this name, or None for a former name."""
    if handler.describe is not None:
        return handler.describe(name)
    queue = "default" if queues is None or "default" in queues else queues[0]
    return {"queue": queue, "priority": 0, "about": first_line(handler.call), "form": None}
