"""Progress, logs and slow steps of runs.

They are collected in memory, and written about once a second, so that a handler can report every item and log every line. If its process is
killed, the last second is lost.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import Final, cast

from dura.current import CurrentClaim, current
from dura.engine import DurableEngine
from dura.errors import StoreBusy, StoreError
from dura.locks import RLock
from dura.log import logger_of
from dura.store.core.backend import PATIENCE
from dura.store.core.transaction import Transaction
from dura.store.lifecycle import transitions
from dura.stored_json.codec import encode
from dura.system.forks import at_fork

logger = logger_of("dura.workers")

_MOST_LINES: Final = 1_000
"""Lines that wait to be written. If a run logs more in a second, the first ones are dropped."""

_LONGEST_LINE: Final = 2_000


class Journal:
    """The progress and log lines of a run since the last write."""

    __slots__ = ("activity", "claim", "lines", "progress")

    def __init__(self, claim: CurrentClaim, activity: str | None = None) -> None:
        self.claim = claim
        self.lines: deque[str] = deque(maxlen=_MOST_LINES)
        self.progress: str | None = None
        """JSON."""
        self.activity = activity
        """JSON; empty if no step is slow any more."""


_journals: Final[dict[int, Journal]] = {}
"""Of all pools in this process, by the identity of their claims."""

_lock = RLock()
"""Keeps a writer from taking a journal to which another thread is adding. Reentrant, since a signal handler may log."""


def _renew_lock() -> None:
    global _lock
    _lock = RLock()


at_fork(after_in_child=_renew_lock)


def _journal(claim: CurrentClaim) -> Journal:
    return _journals.setdefault(id(claim), Journal(claim))


def report(engine: DurableEngine, claim: CurrentClaim, done: float, total: float | None, note: str) -> None:
    """Note how far a run is."""
    progress = {"done": done, "total": total, "note": note, "at": engine.database.now()}
    text = encode(progress, "the progress")
    with _lock:
        _journal(claim).progress = text


def note_activity(claim: CurrentClaim, activity: str) -> None:
    """Note the slow steps of a run; see `slow_steps`."""
    with _lock:
        _journal(claim).activity = activity


def drop_journal(claim: CurrentClaim) -> None:
    """Forget what a run has reported."""
    with _lock:
        _journals.pop(id(claim), None)


class RunLog(logging.Handler):
    """Keeps what handlers log with their runs, except for dura's own messages."""

    def __init__(self) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s", "%H:%M:%S"))

    def emit(self, record: logging.LogRecord) -> None:
        """Keep a record that was made while a handler runs."""
        others = logging.getLogger().handlers
        logs = [each for each in others if isinstance(each, RunLog)]
        if logs[:1] != [self]:
            return  # Each pool of this process has one.
        printer = logging.lastResort
        if printer is not None and record.levelno >= printer.level and logs == others:
            # Python prints warnings only as long as there is no handler at all.
            printer.handle(record)
        claim = current.get()
        if claim is None or record.name.partition(".")[0] == "dura":
            return
        try:
            line = self.format(record)
        except Exception:  # noqa: BLE001 - as every handler of `logging` does
            self.handleError(record)
            return
        claim.logged_at = cast("DurableEngine", claim.engine).database.stopwatch()
        with _lock:
            _journal(claim).lines.append(line[:_LONGEST_LINE])


def write_journals(engine: DurableEngine) -> None:
    """Write the progress and logs that the runs of a store have reported since the last call.

    If the store is locked, the next call tries again. After any other error they are lost, but not the slow steps.
    """
    with _lock:
        taken = _take(engine)
    if not taken:
        return
    written = [
        (journal.claim.task.run_id, journal.progress, "".join(f"{line}\n" for line in journal.lines))
        for journal in taken
    ]

    def operation(tx: Transaction) -> list[Journal]:
        busy = tx.lock_free_runs([run_id for run_id, _, _ in written])
        for run_id, progress, lines in written:
            if run_id not in busy and (progress or lines):
                transitions.note_progress(tx, run_id, progress, lines)
        for journal in taken:
            task = journal.claim.task
            if task.run_id not in busy and journal.activity is not None:
                transitions.note_activity(tx, task.run_id, task.claim_token, journal.activity)
        return [journal for journal in taken if journal.claim.task.run_id in busy]

    try:
        for journal in engine.database.write(operation, patience=PATIENCE):
            _put_back(journal)
    except StoreBusy:
        for journal in taken:
            _put_back(journal)
    except StoreError as error:
        if lost := sum(bool(progress or lines) for _, progress, lines in written):
            logger.warning("the progress and logs of %d runs could not be stored: %s", lost, error)
        for journal in taken:
            if journal.activity is not None and journal.claim.thread:
                _put_back(Journal(journal.claim, journal.activity))


def _take(engine: DurableEngine) -> list[Journal]:
    return [_journals.pop(key) for key, journal in list(_journals.items()) if journal.claim.engine is engine]


def _put_back(journal: Journal) -> None:
    with _lock:
        newer = _journals.setdefault(id(journal.claim), journal)
        if newer is not journal:
            newer.progress = newer.progress or journal.progress
            newer.activity = journal.activity if newer.activity is None else newer.activity
            latest_first = [*reversed(journal.lines)]
            newer.lines.extendleft(latest_first[: _MOST_LINES - len(newer.lines)])
