"""What is known about the deaths of the processes that have held a run, to tell a task that kills them from its neighbours.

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

_DEATHS: Final = """
    SELECT r.deaths, r.claim_token, r.shared_claim, t.restarts,
           (SELECT count(*) FROM checkpoints c WHERE c.task_id = r.task_id)
    FROM runs r CROSS JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = ?
"""


class Deaths(NamedTuple):
    """The deaths that a run has seen."""

    in_a_row: int = 0
    """Since its task last stored an outcome."""
    blamed: int = 0
    position: Sequence[int] = ()
    """How far the task has come: its round, and the number of its outcomes."""
    trial: int | None = None
    """The token of the present claim, if that has begun as a suspect and not come further."""


def deaths_of(connection: Connection, run_id: str) -> Deaths:
    """The deaths of a run."""
    return _read(connection, run_id)[0]


def note_trial(tx: Transaction, run_id: str, token: int) -> None:
    """Note that a suspect begins. One that is only claimed, and has to wait for another, is not blamed for that one."""
    require_held(tx, run_id, token)
    _write(tx, run_id, _read(tx.connection, run_id)[0]._replace(trial=token))


def note_deaths(tx: Transaction, run_ids: Sequence[str]) -> None:
    """Count a death for each of these running runs, whose leases have expired."""
    _note_neighbours(tx, run_ids)
    for run_id in run_ids:
        before, had_neighbours = _read(tx.connection, run_id)
        is_blamed = before.trial is not None or not had_neighbours
        _write(tx, run_id, Deaths(before.in_a_row + 1, before.blamed + is_blamed, before.position))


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


def _read(connection: Connection, run_id: str) -> tuple[Deaths, bool]:
    """The deaths of a run, and whether its present claim is known to share its process."""
    stored, token, shared, *position = connection.execute(_DEATHS, (run_id,)).fetchone() or (None, 0, None)
    try:
        found = json.loads(stored or "{}")
        in_a_row, blamed = int(found.get("in_a_row", 0)), int(found.get("blamed", 0))
    except raised_by_dura(ValueError, TypeError, AttributeError, OverflowError, RecursionError):
        found, in_a_row, blamed = {}, 0, 0  # A damaged count must not keep the run from being taken back.
    if found.get("position") != position:
        return Deaths(0, blamed, position), shared == token
    return Deaths(in_a_row, blamed, position, token if found.get("trial") == token else None), shared == token


def _write(tx: Transaction, run_id: str, deaths: Deaths) -> None:
    tx.execute("UPDATE runs SET deaths = ? WHERE run_id = ?", (json.dumps(deaths._asdict()), run_id))
