"""Completes an async run and claims the next one for its slot in the same transaction, as a worker does for ordinary runs."""

from __future__ import annotations

from typing import Any

from dura.engine.tasks import claimed_task, with_steps
from dura.errors import CommitUnknown
from dura.records import ClaimedTask
from dura.store.core.transaction import claims_version
from dura.store.core.write_queue import WriteRequest
from dura.store.operations.claim import ClaimRequest, Turn, take_turns
from dura.workers.executor import Settling, report_lost
from dura.workers.worker import Worker


class Succession:
    """One such transaction. `wanted` is the request for the next run, with the id of `worker`; None if there is to be none."""

    __slots__ = ("_settling", "_version", "_worker", "may_find_more", "request", "successor")

    def __init__(self, settling: Settling, worker: Worker, wanted: ClaimRequest | None) -> None:
        self.request: WriteRequest[Any] = WriteRequest(
            take_turns, Turn(with_steps(worker.engine.database, settling.settlement), wanted)
        )
        self.successor: ClaimedTask | None = None
        self.may_find_more = False
        """Whether a worker should look for a run, although none was claimed."""
        self._settling, self._worker, self._version = settling, worker, claims_version.value

    def note_attempt(self, request: WriteRequest[Any]) -> bool | None:
        """Take the outcome of the request. Returns None if the run has to be settled anew."""
        if request.error is not None or request.result is None:
            if isinstance(request.error, CommitUnknown):
                self._worker.note_unknown_claim()
            self.may_find_more = True
            return None
        lost, claim, self.may_find_more = request.result
        if lost is not None:
            report_lost(self._settling.claim.task, lost)
        if claim is not None:
            self.successor = claimed_task(self._worker.engine, claim, self._version)
            self.may_find_more = self.successor is None
        return True
