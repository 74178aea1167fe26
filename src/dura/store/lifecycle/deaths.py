"""Decides who pays when a run loses its process: nobody, all tasks of the process, or one that is blamed.

A process that was asked to stop, as its row in `dura_pools` records, has not crashed. Every other loss is a crash.
A process that is replaced gives its runs back, unless `excuse_blocking` finds that one has blocked it too often.

A run is a suspect once it has lost its process twice without storing an outcome in between. Pools keep suspects apart
(`app/running/suspects.py`). So a death is blamed on a run that had begun as a suspect, or that was the only one in its process.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from dura.errors import raised_by_dura
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.holders import pool_number
from dura.store.lifecycle.transitions import require_held

SUSPICIOUS: Final = 2
"""Deaths in a row that make a run a suspect."""

MOST_EXCUSED: Final = 10
"""How many kills during stops are excused in a row. The task may be why its process is stopped, as by a watchdog for memory."""

MOST_BLOCKED: Final = 2
"""How often in a row a run is given back at no cost although its call has blocked the event loop past a timeout."""

_DEATHS: Final = """
    SELECT r.deaths, r.claim_token, r.shared_claim, t.restarts,
           (SELECT count(*) FROM checkpoints c WHERE c.task_id = r.task_id)
    FROM runs r CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = ?
"""

_WAS_STOPPING: Final = """
    SELECT stop_asked_at <= ? FROM dura_pools WHERE instr(workers, ?) > 0 ORDER BY rowid DESC LIMIT 1
"""
"""Whether a worker's pool was asked to stop before a lease ended. It returns no text, so a damaged row does no harm."""


class ExpiredLease(NamedTuple):
    """The lease of a running run that is about to be taken back."""

    run_id: str
    worker_id: str
    ended_at: str
    reclaims: int
    """How often the run was taken back before."""


class Deaths(NamedTuple):
    """The deaths that a run has seen."""

    in_a_row: int = 0
    """Since its task last stored an outcome."""
    blamed: int = 0
    position: Sequence[int] = ()
    """How far the task has come: its round, and the number of its outcomes."""
    trial: int | None = None
    """The token of the present claim, if that has begun as a suspect and not come further."""
    excused: int = 0
    """Kills during stops, which are in none of the counts above."""
    excused_in_a_row: int = 0
    blocked: int = 0
    """How many processes were replaced while its call ignored a timeout, since its task last stored an outcome."""


def deaths_of(connection: Connection, run_id: str) -> Deaths:
    """The deaths of a run."""
    return _read(connection, run_id)[0]


def note_trial(tx: Transaction, run_id: str, token: int) -> None:
    """Note that a suspect begins. One that is only claimed, and has to wait for another, is not blamed for that one."""
    require_held(tx, run_id, token)
    _write(tx, run_id, _read(tx.connection, run_id)[0]._replace(trial=token))


def excuse_blocking(tx: Transaction, run_id: str, token: int | None) -> bool:
    """Count that a run's process is replaced while its call ignores a timeout. Returns whether the run may be given back.

    Otherwise it has to die with its process, which is a crash. Without that bound, it would block one event loop after another.
    """
    require_held(tx, run_id, token)
    before = deaths_of(tx.connection, run_id)
    _write(tx, run_id, before._replace(blocked=before.blocked + 1))
    return before.blocked < MOST_BLOCKED


def note_deaths(tx: Transaction, leases: Sequence[ExpiredLease]) -> dict[str, int]:
    """Record what each of these losses costs. Returns the runs for which it is a crash, and how many crashes each has now had."""
    _note_neighbours(tx, [lease.run_id for lease in leases])
    crashes = {}
    for lease in leases:
        before, had_neighbours = _read(tx.connection, lease.run_id)
        if before.excused_in_a_row < MOST_EXCUSED and _was_stopping(tx.connection, lease):
            after = before._replace(excused=before.excused + 1, excused_in_a_row=before.excused_in_a_row + 1)
        else:
            is_blamed = before.trial is not None or not had_neighbours
            after = before._replace(in_a_row=before.in_a_row + 1, blamed=before.blamed + is_blamed)
            crashes[lease.run_id] = lease.reclaims + 1 - before.excused
        _write(tx, lease.run_id, after._replace(trial=None))
    return crashes


def note_shared(tx: Transaction, run_ids: Sequence[str]) -> None:
    """Note that the process of these running runs has had others too, so that they are not blamed as if they had been alone."""
    busy = tx.lock_free_runs(run_ids)
    tx.executemany(
        "UPDATE runs SET shared_claim = claim_token WHERE run_id = ?",
        [(run_id,) for run_id in run_ids if run_id not in busy],
    )


def _note_neighbours(tx: Transaction, run_ids: Sequence[str]) -> None:
    """Mark all runs of the processes that held these and others. Their leases end at different times, and the last would seem alone."""
    running = tx.execute(
        """
        SELECT run_id, claimed_by, shared_claim = claim_token FROM runs INDEXED BY runs_running
        WHERE state = 'running' AND claim_expires_at > '' AND claimed_by LIKE '%:worker_%'
        """
    ).fetchall()
    by_process: defaultdict[str, dict[str, bool]] = defaultdict(dict)
    for run_id, worker, is_marked in running:
        by_process[pool_number(worker) or worker.rpartition(":")[0]][run_id] = bool(is_marked)
    shared = [runs for runs in by_process.values() if len(runs) > 1 and not runs.keys().isdisjoint(run_ids)]
    if unmarked := [run_id for runs in shared for run_id, is_marked in runs.items() if not is_marked]:
        note_shared(tx, unmarked)


def _was_stopping(connection: Connection, lease: ExpiredLease) -> bool:
    found = connection.execute(_WAS_STOPPING, (lease.ended_at, json.dumps(lease.worker_id))).fetchone()
    return bool(found and found[0])


def _read(connection: Connection, run_id: str) -> tuple[Deaths, bool]:
    """The deaths of a run, and whether its present claim is known to share its process."""
    stored, token, shared, *position = connection.execute(_DEATHS, (run_id,)).fetchone() or (None, 0, None)
    try:
        found = json.loads(stored or "{}")
        counts = {
            key: int(found.get(key, 0))
            for key in ("in_a_row", "blamed", "excused", "excused_in_a_row", "blocked")
        }
    except raised_by_dura(ValueError, TypeError, AttributeError, OverflowError, RecursionError):
        found, counts = {}, {}  # A damaged count must not keep the run from being taken back.
    deaths = Deaths(position=position, trial=token if found.get("trial") == token else None, **counts)
    if found.get("position") != position:
        deaths = deaths._replace(in_a_row=0, excused_in_a_row=0, blocked=0, trial=None)
    return deaths, shared == token


def _write(tx: Transaction, run_id: str, deaths: Deaths) -> None:
    tx.execute("UPDATE runs SET deaths = ? WHERE run_id = ?", (json.dumps(deaths._asdict()), run_id))
