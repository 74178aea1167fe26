"""Maintains a pool's row in the store, which tells the monitor which tasks the pool serves, even when idle.

The pool never depends on the row: a failed write is retried later, and no write waits for long. While the
pool's writes fail, it tells the monitor so by holding a lock (`FaultReport`).
"""

import json
import os
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from time import monotonic
from typing import Any, Final

from dura.base.clock import seconds_between
from dura.base.ids import new_id
from dura.base.store_address import is_server
from dura.db.backend import PATIENCE, Backend, PoolLock
from dura.db.concurrency.pool_ids import file_name
from dura.errors import EngineError
from dura.records.monitor import write_faults
from dura.records.monitor.write_faults import WriteCause
from dura.store.claims import pool_registry
from dura.store.claims.pool_registry import HEARTBEAT_SECONDS, PoolFacts
from dura.workers.leases import prune_pools
from dura.workers.pool_state import PoolState
from dura.workers.run_handler import TaskHandler, first_line

DURA_VERSION: Final = "4.1.0"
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

    def __init__(self, pool_state: PoolState, worker_ids: Sequence[str], lock_suffix: str) -> None:
        self._database = database = pool_state.engine.database
        self._schedules, self._is_draining = pool_state.schedules, pool_state.stop_event.is_set
        self._supervision = pool_state.supervision
        self._outage = pool_state.outage
        handlers, queues = pool_state.task_handlers, pool_state.queues
        definitions = {name: _definition(name, handlers[name], queues) for name in pool_state.runnable_names}
        self._facts = PoolFacts(
            pool_id=new_id(),
            host=socket.gethostname(),
            pid=os.getpid(),
            version=DURA_VERSION,
            lock_number=lock_suffix.removeprefix("~") or None,
            file=None if is_server(database.path) else file_name(database.path),
            workers=json.dumps(list(worker_ids)),
            concurrency=pool_state.concurrency if pool_state.async_names else None,
            queues=None if queues is None else json.dumps(sorted(set(queues))),
            tasks=json.dumps({name: name in pool_state.async_names for name in pool_state.runnable_names}),
            schedules=json.dumps(sorted(pool_state.schedules)),
            definitions=json.dumps({name: each for name, each in definitions.items() if each is not None}),
            fingerprints=json.dumps(_fingerprints(pool_state)),
            # Only the handlers of applications describe themselves, and their pools renew leases.
            renews_leases=int(any(handlers[name].describe for name in pool_state.runnable_names)),
        )
        self._stored: PoolFacts | None = None
        """The facts that were last written."""
        self._checked_at: str | None = None
        """The store's time at the last heartbeat."""
        self._faults = FaultReport(database, self._test_writing)

    def start(self) -> None:
        """Write the row, if the store can be written at once. Otherwise, `renew` writes it later."""
        with _briefly(self._database, PATIENCE):
            # A dead pool's time of death is read from the runs that it has left behind. Record that time now,
            # because it is lost once this pool's workers take those runs.
            prune_pools(self._database, self._database.now())
            self.renew()

    def renew(self, blocked: str | None = None) -> None:
        """Update the pool's row if it has changed or a heartbeat is due. Call this about once a second.

        `blocked` is JSON that describes what blocks the pool's event loop, if anything does.

        Raises:
            StoreError: The store cannot be used. The next call tries again.
        """
        database, now = self._database, self._database.now()
        self._facts = self._facts._replace(
            blocked=blocked,
            schedules=json.dumps(sorted(self._schedules)),
            serving_failure=self._outage.stored(),
        )
        if self._facts.draining_at is None and self._is_draining():
            # A supervisor records the stop too, but it finds no row if this process has not been able to register yet.
            is_stop = self._supervision is None or self._supervision.is_asked_to_stop
            self._facts = self._facts._replace(draining_at=now, stop_asked_at=now if is_stop else None)
        with suppress(EngineError):
            self._faults.renew()
        is_due = self._checked_at is None or abs(seconds_between(self._checked_at, now)) >= HEARTBEAT_SECONDS
        if self._facts != self._stored or (is_due and not self._is_seen_alive()):
            self._write()
        if is_due:
            # Only this notices a pool that has died while it was idle. It comes after the write, because the
            # rows of this pool's predecessors become outdated only once its own row exists.
            prune_pools(database, now)
            self._checked_at = now

    def stop(self, patience: float = STOP_SECONDS) -> None:
        """Record that the pool has stopped cleanly, if that is possible within `patience` seconds."""
        self._faults.stop()
        self._facts = self._facts._replace(blocked=None)
        with _briefly(self._database, patience):
            self._write(patience, stopped=True)

    def _is_seen_alive(self) -> bool:
        """Whether the pool needs no heartbeat: it has a lock, and no failover or restored backup has lost its row."""
        is_registered = partial(pool_registry.is_registered, pool_id=self._facts.pool_id)
        return self._facts.lock_number is not None and self._database.read(is_registered)

    def _test_writing(self) -> None:
        # Ignore the error here, since the workers log their own failed writes.
        with suppress(EngineError):
            self._write()

    def _write(self, patience: float = PATIENCE, *, stopped: bool = False) -> None:
        self._facts = self._facts._replace(started_at=self._facts.started_at or self._database.now())
        self._database.write(
            partial(pool_registry.register, pool=self._facts, stopped=stopped), patience=patience
        )
        self._stored = self._facts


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
    with _briefly(database, 0):
        database.write(
            partial(pool_registry.record_stop, host=socket.gethostname(), pids=pids), patience=PATIENCE
        )
        return True
    return False


@contextmanager
def _briefly(database: Backend, seconds: float) -> Iterator[None]:
    """Let the block wait only so long for a lost connection, and ignore the errors of the store."""
    deadline = monotonic() + seconds
    with suppress(EngineError), database.reconnecting_until(lambda: monotonic() >= deadline):
        yield


def _fingerprints(pool_state: PoolState) -> dict[str, str]:
    """Return the code fingerprint of each task that can have patches, by task name, including former names."""
    known: dict[int, Any] = {}
    return {
        name: fingerprint(known)
        for name in pool_state.runnable_names
        if (fingerprint := pool_state.task_handlers[name].fingerprint) is not None
    }


def _definition(name: str, handler: TaskHandler, queues: Sequence[str] | None) -> dict[str, Any] | None:
    """Return the definition that others need to spawn the task by this name, or None for a former name."""
    if handler.describe is not None:
        return handler.describe(name)
    queue = "default" if queues is None or "default" in queues else queues[0]
    return {"queue": queue, "priority": 0, "about": first_line(handler.call), "form": None}
