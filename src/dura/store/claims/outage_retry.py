"""Tells a store outage, which a worker waits out, from an error that will recur, which is a failure.

One timeout or broken connection proves nothing. But if the same write keeps failing while small writes
succeed, waiting longer will not help. The same is true if one run keeps losing its connection without making
progress.
"""

from collections.abc import Callable
from contextlib import suppress
from time import sleep
from typing import Final

from dura.db.backend import Backend, RefusedError, TooSlow
from dura.db.transaction import Transaction
from dura.errors import CommitUnknown, NotStorable, StoreBusy, StoreError, StoreMoved, StoreTooNew
from dura.store.claim_state.held_claim import find_claim
from dura.store.claims.fencing import NO_LONGER_HELD, require_held
from dura.store.claims.leases import renew_lease

PAUSES: Final = (0.5, 1.0, 2.0, 4.0, 8.0)
"""Seconds between the retries of a write that fails while other writes succeed."""

_OUTAGE_PAUSE: Final = 0.5

_FREE_INTERRUPTIONS: Final = 5
"""How often in a row a run may lose its connection without progress. The next time uses up an attempt."""

_MAX_TRACKED_RUNS: Final = 1_000

_interruptions: Final[dict[str, tuple[object, int]]] = {}
"""Maps a run id to the run's last progress marker, and how often it has lost its connection at that point."""


class LastingError(NotStorable):
    """The same write failed repeatedly while other writes succeeded."""


def may_recur(error: BaseException) -> bool:
    """Return whether an error may be caused by the write itself, and so may recur on every retry.

    A locked store or a full disk does not count.
    """
    return isinstance(error, RefusedError) or (isinstance(error, StoreError) and error.disconnected)


def may_be_temporary(error: StoreError) -> bool:
    """Return whether a write that has failed with this error may succeed if it is simply tried again later."""
    return error.is_full or isinstance(error, StoreBusy | CommitUnknown) or may_recur(error)


def is_final(error: BaseException) -> bool:
    """Return whether the error means that this program can never write to the store again."""
    return isinstance(error, StoreTooNew) or (isinstance(error, StoreMoved) and error.for_good)


def is_outage(database: Backend, error: BaseException, run_id: str, progress: object) -> bool:
    """Return whether an error counts as an outage, so that the run is retried without using up an attempt.

    Call this only once per error, because it counts the run's interruptions.

    Args:
        database: The run's store.
        error: The error that a store call raised.
        run_id: The run's id.
        progress: Any value that changes when the run makes progress.
    """
    if not database.was_unavailable(error):
        return False
    if type(error) is StoreBusy or isinstance(error, StoreMoved | StoreTooNew):
        return True  # The store was locked, moved or upgraded, which is never the run's fault.
    if isinstance(error, TooSlow):
        return False
    reached, count = _interruptions.pop(run_id, (progress, 0))
    count = count + 1 if reached == progress else 1
    if count > _FREE_INTERRUPTIONS:
        return False
    _interruptions[run_id] = progress, count
    for oldest in list(_interruptions)[:-_MAX_TRACKED_RUNS]:
        _interruptions.pop(oldest, None)
    return True


class OutageRetries:
    """Retries one write of a claimed run, and gives up if only this write keeps failing."""

    def __init__(self, database: Backend, run_id: str, token: int | None, what: str) -> None:
        self._database, self._run_id, self._token, self._what = database, run_id, token, what
        self._pauses = iter(PAUSES)

    def note(self, error: BaseException) -> bool:
        """Count a failed try and sleep before the next, if a small test write shows that the store works.

        Return whether this call slept.

        Raises:
            LastingError: The write has failed too often while test writes succeeded.
        """
        if not may_recur(error):
            return False
        try:
            with suppress(*NO_LONGER_HELD):  # A lost claim also shows that the store responds.
                self._database.write(self._probe)
        except StoreError:
            return False
        if (pause := next(self._pauses, None)) is None:
            raise LastingError(
                f"{self._what} cannot be stored: the write failed {len(PAUSES) + 1} times, although "
                "other writes succeeded. If the value is large, store the data elsewhere, or raise "
                f"the server's limit. The last error: {error}"
            ) from error
        sleep(pause)
        return True

    def _probe(self, tx: Transaction) -> None:
        require_held(tx, self._run_id, self._token)
        lease = find_claim(self._run_id, self._token).lease_seconds
        if lease is not None and self._token is not None:
            renew_lease(tx, self._run_id, self._token, lease)

    def repeat[R](self, write: Callable[[], R], waits: Callable[[StoreError], bool]) -> R:
        """Call `write` until it succeeds, or until it raises an error for which `waits` returns False.

        Raises:
            LastingError: The write has failed too often while test writes succeeded.
        """
        while True:
            try:
                return write()
            except StoreError as error:
                if is_final(error) or not waits(error):
                    raise
                if not self.note(error):
                    sleep(_OUTAGE_PAUSE)
