"""Lets the writes of a step wait for a store that is locked, full or out of reach.

An error would fail the step, and its next attempt would repeat the effects that it has already had. The same holds
for a task without a context, and for a handler of the engine. But such code must not wait for a lock that it may
hold itself, since that wait would never end.
"""

from collections.abc import Callable
from threading import get_ident
from time import sleep
from typing import Any, Final, Protocol

from dura.base.log import logger_of
from dura.db.concurrency.async_thread_pools import running_loop
from dura.db.concurrency.current_claim import claim_variable
from dura.db.connection import Connection
from dura.errors import StoreBusy, StoreError

logger = logger_of("dura")

_PAUSE_SECONDS: Final = 0.5


class Store(Protocol):
    """What a wait needs of a `Backend`."""

    path: str

    def is_in_block(self) -> bool:
        """Whether the calling thread is inside the block of a transaction."""

    def may_be_locked_by_application(self) -> bool:
        """Whether a transaction on this process's own tables may be what keeps the store locked."""

    def read_without_snapshot[R](self, query: Callable[[Connection], R]) -> R:
        """Run a query."""


def wait_out[R](database: Store, error: StoreError, write: Callable[[], R]) -> R:
    """Repeat a write that has failed with `error` for as long as the calling task should wait. Raise otherwise."""
    claim, logged, was_reachable = claim_variable.get(), "", False
    try:
        while _is_worth_waiting(database, error, claim):
            if error.disconnected:
                # A write that fails twice while the server answers may itself be what breaks the connection.
                if (is_reachable := _is_reachable(database)) and was_reachable:
                    break
                was_reachable = is_reachable
            if logged != (logged := str(error)):
                logger.warning(
                    "%s: task %s waits for the store: %s", claim.task.name, claim.task.task_id, logged
                )
            sleep(_PAUSE_SECONDS)
            try:
                return write()
            except StoreError as again:
                error = again
        raise error
    finally:
        del error  # Break a cycle: the error's traceback refers to this frame.


def _is_worth_waiting(database: Store, error: StoreError, claim: Any) -> bool:
    if claim is None or error.path != database.path or not claim.is_having_effects():
        return False
    if running_loop() is not None or database.is_in_block():
        return False
    if not isinstance(error, StoreBusy):
        return error.is_full
    if error.disconnected:
        return True
    # SQLite's backend notices at once if the calling thread holds the lock.
    return not claim.handler.transactions and (
        get_ident() == claim.handler.thread or not database.may_be_locked_by_application()
    )


def _is_reachable(database: Store) -> bool:
    try:
        database.read_without_snapshot(lambda connection: connection.execute("SELECT 1").fetchall())
    except StoreError:
        return False
    return True
