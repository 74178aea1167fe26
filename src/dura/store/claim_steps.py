"""Reads and stores step results for handlers that use the engine directly.

The step cache (see `notes`) saves the read before a step that has not run yet. Task functions with a context
do not use `ClaimSteps`, but they share `result_of` and `note_stored`.
"""

from __future__ import annotations

from collections.abc import Iterable

from dura.db.backend import Backend
from dura.db.transaction import claims_version
from dura.errors import LeaseLost
from dura.records.outcomes import Provenance, Stored
from dura.store import checkpoints
from dura.store.checkpoints import Holder, Result, keep_all
from dura.store.notes import ClaimNotes, claim_notes
from dura.store.transitions import next_renewal


class ClaimSteps:
    """Reads and stores the step results of one task on behalf of the worker that has claimed it.

    Args:
        database: The store.
        task_id: The task's id.
        holder: The run id and token of the claim.
        notes: The claim's in-memory state, or None for a caller outside the handler, which gets no step
            cache.
    """

    __slots__ = ("_began", "_cached", "_database", "_holder", "_notes", "_task_id")

    def __init__(self, database: Backend, task_id: str, holder: Holder, notes: ClaimNotes | None) -> None:
        self._database = database
        self._task_id = task_id
        self._holder = holder
        self._cached = notes is not None
        self._notes = notes or claim_notes(holder.run_id, holder.token)
        self._began: float | None = None
        """The stopwatch time of the handler's last `find`, which counts as the start of the step."""

    def read(self, step: str) -> Stored | None:
        """Check in the store that a step may run, and return its stored outcome, or None if it has none."""
        return self._database.read(
            lambda connection: checkpoints.check_and_read_outcome(
                connection, self._task_id, step, self._holder
            )
        )

    def find(self, step: str) -> Stored | None:
        """Return a step's stored outcome or None, without a read if the step cache shows that it has not run.

        A read that finds no outcome also refills the cache for the next step.
        """
        database, notes, version = self._database, self._notes, claims_version.value
        if self._cached:
            self._began = notes.moved_at = database.stopwatch()
        # Bypass the step cache, which lacks the uncommitted changes of this thread's open transaction.
        if not self._cached or database.in_transaction():
            return self.read(step)
        if notes.knows_unused(step, version):
            return None
        last_kept = notes.last_kept
        if (found := self.read(step)) is None:
            steps = database.read(lambda connection: checkpoints.used(connection, self._task_id))
            notes.cache_steps(steps, version=version, last_kept=last_kept)
        return found

    def keep(self, step: str, value: str) -> Stored:
        """Store a step's result (JSON), and return the stored result, which differs if another caller was first."""
        notes, version = self._notes, claims_version.value
        result = result_of(
            self._database, notes, self._task_id, self._holder, step, value, self._began, cached=self._cached
        )
        try:
            kept = self._database.write_together(keep_all, result)
        except BaseException:
            # The result may be stored despite the error (Ctrl-C after the commit, or a disk failure during
            # it), so the cache is unreliable.
            notes.forget_steps()
            raise
        if isinstance(kept, LeaseLost):
            raise kept
        # Do not remember a lease renewal in this thread's open transaction, which may still be rolled back.
        if kept.renew_at and kept.renew_at != notes.renew_at and not self._database.in_transaction():
            notes.renew_at = kept.renew_at
        if self._cached:
            notes.add_step(step, version=version)
        note_stored(self._database, notes, (step,))
        return kept


def result_of(
    database: Backend,
    notes: ClaimNotes,
    task_id: str,
    holder: Holder,
    step: str,
    value: str,
    began: float | None,
    provenance: Provenance | None = None,
    *,
    cached: bool = True,
) -> Result:
    """Build the `Result` that `keep_all` needs to store a step's JSON result.

    `began` is the engine's stopwatch time at which the step's function was called, or None if it is unknown.
    """
    notes.moved_at = now = database.stopwatch()
    took = None if began is None else round((now - began) * 1e6)
    if notes.lease_seconds is not None and not notes.renew_at:
        notes.renew_at = next_renewal(notes.expires_at, notes.lease_seconds)
    code, role, _ = provenance or (None, None, None)
    lease = notes.lease_seconds, notes.renew_at
    return Result(step, value, holder.run_id, task_id, holder.token, cached, *lease, took, code, role)


def note_stored(database: Backend, notes: ClaimNotes, steps: Iterable[str]) -> None:
    """Remember committed steps that a database failover could lose, so that the run does not end without them."""
    if database.may_lose_commits and not database.in_transaction():  # An open transaction may be rolled back.
        notes.stored.update(dict.fromkeys(steps))
