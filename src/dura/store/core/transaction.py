"""Write transactions, and the queue in which the operations of a process wait for one.

A commit takes as long for many operations as for one. So the first thread in the queue, the leader, runs its own operation and those
of the threads behind it, its followers, in one transaction (a group commit).

Ctrl-C may interrupt the main thread after any call. So whatever changes for a whole batch changes by one assignment
(`Batch.committed`, `Batch.over`, `WriteRequest.finished`), and what follows from it, such as waking others, can be repeated by any
thread. CONTRIBUTING.md has the rules for code that holds a lock.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import filterfalse
from sys import getsizeof
from time import monotonic
from typing import Any, Final, Generic, TypeVar

from dura.clock import add_seconds
from dura.locks import Lock
from dura.reserved import StateNamespace
from dura.store.core.connection import Connection, Cursor

R = TypeVar("R")

_LARGEST_BATCH: Final = 64
"""Operations in one transaction."""

_LOOK_SECONDS: Final = 1.0
"""How often a follower checks whether it was served or has to lead, in case nobody wakes it."""

_DUE_CHECK_SECONDS: Final = 0.05
"""How often expired leases and sleeping runs are checked while there is pending work."""

_LARGEST_INSERT: Final = 64
"""Rows in one statement; more gain little."""

_EXACT_INSERTS: Final = 16
"""Up to this many rows, there is a statement for each number of rows. A connection keeps a limited number of statements."""

_MOST_BYTES: Final = 128 * 1024
"""Values in one statement of several rows. A prepared statement keeps its last values in memory until it is used again."""

_counter_keys: Final[dict[tuple[str, str, str], str]] = {}
"""Keys of counters by queue, task name and state. Building one in SQL takes as long as looking it up."""

_MOST_COUNTER_KEYS: Final = 4096

_ADD_TO_COUNTER: Final = f"UPDATE OR IGNORE state SET value = CAST(value + ? AS TEXT) WHERE namespace = '{StateNamespace.COUNTS}' AND key = ?"  # noqa: S608 - constants
"""`OR IGNORE` passes the trigger that stops dura 2.0.0 (sqlite/fences/counters.sql)."""

_NEW_COUNTER: Final = f"INSERT INTO state (namespace, key, value, updated_at) VALUES ('{StateNamespace.COUNTS}', ?, ?, ?) ON CONFLICT DO NOTHING"  # noqa: S608 - constants


class _ClaimsVersion:
    """Changes whenever this process may have ended a claim, or used a step, other than by a call of the claim's holder."""

    value = 0


claims_version: Final = _ClaimsVersion()
"""For all stores of this process. A step cache is valid as long as it stays the same."""


class RetryIndividually(Exception):  # noqa: N818 - not an error of the caller's
    """An operation cannot serve several requests together. It is rolled back, and each is served alone."""


class DueCheckTimer:
    """When to check expired leases and sleeping runs again; not at every claim while the pool is busy."""

    def __init__(self) -> None:
        self._last = self._next = ""

    def is_due(self, now: str) -> bool:
        """Whether it is time, or the clock was set back."""
        return not self._last <= now < self._next

    def expire(self) -> None:
        """Let the next claim check them."""
        self._next = ""

    def restart(self, now: str) -> None:
        """Note that they were checked at `now`."""
        self._last, self._next = now, add_seconds(now, _DUE_CHECK_SECONDS)


class Transaction:
    """An open write transaction. `now` is its time in the store's format."""

    __slots__ = (
        "checked_due", "connection", "counted_by_triggers", "counters", "due_timer", "execute", "executemany",
        "invalidates_claims", "now", "workers_to_wake",
    )  # fmt: skip

    def __init__(
        self, connection: Connection, now: str, due_timer: DueCheckTimer, *, counted_by_triggers: bool
    ) -> None:
        self.connection = connection
        self.execute = connection.execute
        self.executemany = connection.executemany
        self.now = now
        self.workers_to_wake = 0
        """Runs that have become due, or will. A worker that is woken for a sleeping run waits until that is due."""
        self.invalidates_claims = False
        """Whether the commit changes the claims version."""
        self.due_timer = due_timer
        self.checked_due = False
        """Whether expired leases and sleeping runs were checked; the timer restarts after the commit."""
        self.counted_by_triggers = counted_by_triggers
        """Whether triggers of the file update the counters."""
        self.counters: defaultdict[tuple[str, str, str], int] = defaultdict(int)
        """How many more tasks there are than before, by queue, name and state."""

    def changes(self, sql: str, values: tuple[Any, ...] = ()) -> int:
        """Execute a statement and return how many rows it changed."""
        return self.execute(sql, values).rowcount

    def execute_for_application(self, sql: str, values: Sequence[Any] | Mapping[str, Any]) -> list[Any]:
        """Execute a statement on the application's own tables, and return its rows."""
        # A cursor that outlived the transaction would keep this thread's reads in the past.
        return self.execute(sql, values).fetchall()

    def after_loading(self, tables: Sequence[str]) -> None:
        """Let new rows follow those that were inserted with their rowids. A file does that by itself."""

    def free_pages(self, most: int) -> int:
        """Return up to `most` free pages to the file system. Returns how many; 0 for an upgraded file, which keeps them."""
        if self._pragma("auto_vacuum") != 2:
            return 0
        free = self._pragma("freelist_count")
        for _ in range(min(free, most)):
            # One at a time: older versions of Python run only the first step of this statement.
            self.execute("PRAGMA incremental_vacuum(1)").fetchall()
        return free - self._pragma("freelist_count")

    def _pragma(self, name: str) -> int:
        return int(self.execute(f"PRAGMA {name}").fetchone()[0])

    # A file has one writer, which needs none of these locks. `postgres/transaction.py` has the rules for a server.

    def lock_tasks(self, task_ids: Sequence[str]) -> None:
        """Keep other transactions from changing these tasks, with their runs, steps and waits."""

    def lock_runs(self, run_ids: Iterable[str]) -> None:
        """Lock the tasks of these runs."""

    def lock_free_runs(self, run_ids: Sequence[str]) -> Collection[str]:  # noqa: ARG002
        """`lock_runs` without waiting. Returns the runs that other transactions have locked."""
        return ()

    def lock_siblings(self, task_id: str) -> None:
        """Keep other transactions from deciding that all tasks of this one's group have ended."""

    def unless_locked(self, change: Callable[[], object]) -> bool:
        """Make a change that can also be made later, unless it has to wait for a lock. Returns whether it was made."""
        change()
        return True

    def lock_name(self, name: str, *, shared: bool = False) -> None:
        """Lock something that may have no row yet, such as an event."""

    def lock_store(self) -> None:
        """Become the only writer."""

    def locked_rows(self, sql: str, values: Sequence[Any], task: int, *, skip: bool = False) -> list[Any]:  # noqa: ARG002
        """The rows of a query, with their tasks locked. `task` is the column with their ids or rowids; `skip` is for a query with `@skip_locked`."""
        return self.execute(sql, values).fetchall()

    def count_transition(self, queue: str, name: str, before: str | None, after: str | None) -> None:
        """Count a task that changed its state. `before` is None for a new task, `after` for a removed one."""
        if before is not None:
            self.counters[queue, name, before] -= 1
        if after is not None:
            self.counters[queue, name, after] += 1

    def write_counters(self) -> None:
        """Update the stored counters, unless triggers of the file do (see `counts`)."""
        if not self.counted_by_triggers:
            rows = []
            for counted, tasks in self.counters.items():
                if tasks:
                    rows.append((tasks, _counter_keys.get(counted) or self._counter_key(counted)))
            if self.executemany(_ADD_TO_COUNTER, rows).rowcount < len(rows):
                self.executemany(_NEW_COUNTER, [(key, str(tasks), self.now) for tasks, key in rows])
        self.counters.clear()

    def _counter_key(self, counted: tuple[str, str, str]) -> str:
        """The key as triggers would write it."""
        key: str = self.execute("SELECT json_array(?, ?, ?)", counted).fetchone()[0]
        if len(_counter_keys) >= _MOST_COUNTER_KEYS:
            _counter_keys.clear()
        _counter_keys[counted] = key
        return key


class Insert:
    """An INSERT of many rows by one statement. `executemany` starts the statement again for each row, which takes half of the time.

    Args:
        sql: The statement, with a `%s` in place of the rows.
        row: One row, as in VALUES.
    """

    def __init__(self, sql: str, row: str) -> None:
        self._width = row.count("?")
        self._statements: Final = {
            rows: sql % ", ".join([row] * rows) for rows in (*range(1, _EXACT_INSERTS + 1), _LARGEST_INSERT)
        }
        """By the number of rows."""

    def execute(self, tx: Transaction, values: Sequence[Any], most_bytes: float = math.inf) -> list[Cursor]:
        """Insert rows, given as the values of the first row, then of the second, and so on. Returns each statement's cursor.

        `most_bytes` is an upper bound of their size, if the caller has one. Measuring them takes a third as long as inserting them.
        """
        width, start, cursors = self._width, 0, []
        if len(values) == width:
            return [tx.execute(self._statements[1], values)]
        while start < len(values):
            rows = (len(values) - start) // width
            rows = _LARGEST_INSERT if rows >= _LARGEST_INSERT else min(rows, _EXACT_INSERTS)
            batch = values[start : start + rows * width]
            if most_bytes <= _MOST_BYTES or sum(map(getsizeof, batch)) <= _MOST_BYTES:
                cursors.append(tx.execute(self._statements[rows], batch))
            else:
                each = [batch[first : first + width] for first in range(0, len(batch), width)]
                cursors.append(tx.executemany(self._statements[1], each))
            start += len(batch)
        return cursors


class Batch:
    """Write requests that are served by one transaction."""

    __slots__ = ("committed", "committing", "error", "leader", "over", "requests", "slot")

    def __init__(self, leader: WriteRequest[Any], slot: Any) -> None:
        self.leader = leader
        self.slot = slot
        """Of the connection that the leader writes with."""
        self.requests = [leader]
        self.committing = False
        """Whether COMMIT has begun and not failed."""
        self.committed = False
        self.error: Exception | None = None
        """Why it is unknown whether the transaction was committed."""
        self.over = False
        """Whether the leader is done with it. Unless it was committed, its followers are back in the queue."""
        leader.batch = self

    def end(self) -> None:
        """Let the followers continue. This may be repeated."""
        self.over = True
        for follower in self.requests[1:]:
            follower.wake()
        # Requests know their batch. What they hold must not wait for the garbage collector.
        self.requests = []

    def fail(self, error: Exception) -> None:
        """Give all callers the same error."""
        self.error = error
        for request in self.requests:
            request.error = error

    def dissolve(self) -> None:
        """End the batch without a commit, and give each request a transaction of its own."""
        for request in self.requests:
            request.own_transaction = True
        self.end()


class WriteRequest(Generic[R]):
    """An operation to run in a transaction, and its outcome."""

    __slots__ = (
        "alone", "argument", "batch", "error", "finished", "give_up_at", "operation", "own_transaction", "result", "timed_out",
        "together", "undo", "woken",
    )  # fmt: skip

    def __init__(
        self,
        operation: Callable[..., Any],
        argument: Any = None,
        undo: Callable[[R], object] | None = None,
        *,
        alone: bool = False,
    ) -> None:
        self.operation = operation
        self.argument = argument
        self.together = argument is not None
        """Whether one call of the operation serves many requests, and is given their arguments."""
        self.alone = alone
        """Whether it runs on its caller's thread and connection."""
        self.own_transaction = alone
        """Whether it needs a transaction of its own."""
        self.give_up_at = math.inf
        """When its caller stops waiting for the lock, on the monotonic clock, if that is before the busy timeout."""
        self.undo = undo
        """Called with the committed result if an interrupt keeps it from the caller."""
        self.batch: Batch | None = None
        self.finished = False
        """Whether its caller has stopped waiting, whatever the reason."""
        self.timed_out = False
        """Whether it left the queue because the wait was too long. Its operation was not run."""
        self.result: R | None = None
        self.error: Exception | None = None
        self.woken = Lock()
        """Released to wake the caller."""
        self.woken.acquire()

    def served(self) -> bool:
        """Whether a leader has run the operation and committed it, or does not know whether it was committed."""
        batch = self.batch
        return batch is not None and (batch.committed or batch.error is not None)

    def taken(self) -> bool:
        """Whether a leader is running the operation, or will."""
        batch = self.batch
        return batch is not None and not batch.over

    def gone(self) -> bool:
        """Whether the request no longer belongs in the queue. A leader stays first until its batch is over."""
        # In this order: a caller that has been served sets `finished` first, and then forgets its batch.
        batch = self.batch
        if batch is not None and batch.over and (batch.committed or batch.error is not None):
            return True
        return self.finished

    def wake(self) -> None:
        """Wake the caller. Several threads may do so at once."""
        try:
            self.woken.release()
        except RuntimeError:
            return  # It is awake already.


class WriteQueue:
    """The write requests of one process to one file, first come, first served. The first one leads."""

    def __init__(self) -> None:
        self._mutex = Lock()
        self.requests: list[WriteRequest[Any]] = []

    def __len__(self) -> int:
        return sum(not request.gone() for request in self.requests)

    def join(self, request: WriteRequest[Any]) -> bool:
        """Add a request at the end. Returns whether it leads already."""
        with self._mutex:
            self.requests.append(request)
            return self.requests[0] is request

    def wait(self, request: WriteRequest[Any], timeout: float, hopeless: Callable[[], bool] = bool) -> bool:
        """Wait until the request leads. Returns False if a leader has served it, or if it has timed out.

        `timeout` is the longest wait for the operation to begin, in seconds. One that a leader is running will end soon.
        `hopeless` is asked once a second; if it is true, the request times out early.
        """
        deadline = monotonic() + timeout
        while True:
            woken = request.woken.acquire(timeout=min(max(deadline - monotonic(), 0), _LOOK_SECONDS))
            if request.served():
                return False
            late = monotonic() >= deadline or (not woken and hopeless())
            with self._mutex:
                self._drop_gone()
                if self.requests[:1] == [request]:
                    return True
                if late and not request.taken() and not request.served():
                    request.finished = request.timed_out = True
                    self._drop_gone()
                    return False
            if late:
                deadline = monotonic() + _LOOK_SECONDS

    def take_followers(self, batch: Batch) -> list[WriteRequest[Any]]:
        """Add the requests behind the leader to its batch, up to the first that needs a transaction of its own.

        Returns those added. The leader must run them all, or dissolve the batch.
        """
        with self._mutex:
            return self._take(batch)

    def leave(self, request: WriteRequest[Any]) -> None:
        """Remove a leader and those that it has served, and wake the next one."""
        request.finished = True
        with self._mutex:
            if self.requests == [request]:
                self.requests = []
                return
            self._drop_gone()
            if self.requests:
                self.requests[0].wake()

    def withdraw(self, request: WriteRequest[Any]) -> None:
        """Remove the request of an interrupted caller, once no leader runs it. Call it on a thread that nothing interrupts."""
        while request.taken():
            request.woken.acquire(timeout=_LOOK_SECONDS)
        self.leave(request)

    # These are called with the mutex held. They have loops, which may not stand in a `with` block.

    def _take(self, batch: Batch) -> list[WriteRequest[Any]]:
        taken: list[WriteRequest[Any]] = []
        for request in self.requests:
            if request.batch is batch or request.gone():
                continue
            if request.own_transaction or len(batch.requests) >= _LARGEST_BATCH:
                break
            request.batch = batch
            batch.requests.append(request)
            taken.append(request)
        return taken

    def _drop_gone(self) -> None:
        self.requests = list(filterfalse(WriteRequest.gone, self.requests))


def by_operation(requests: Sequence[WriteRequest[Any]]) -> list[list[WriteRequest[Any]]]:
    """Group the requests that one call of their operation can serve."""
    groups: dict[object, list[WriteRequest[Any]]] = {}
    for request in requests:
        groups.setdefault(request.operation if request.together else request, []).append(request)
    return list(groups.values())
