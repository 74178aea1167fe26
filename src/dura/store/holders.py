"""Ends the leases of workers whose process has died, so that their runs need not wait for the expiry.

Each pool has a random "pool number", which names its lock and ends its workers' ids. `Backend.living` tells
whether that lock is still held.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple
from zlib import crc32

from dura.base.clock import add_seconds
from dura.base.system.processes import process_presence
from dura.db.connection import Connection
from dura.db.damage import fetch
from dura.db.transaction import Transaction

_MAX_DOUBLINGS: Final = 20
"""Maximum doublings of the one-second backoff after a crash. That makes 12 days, longer than any lease."""


class LeaseHolder(NamedTuple):
    """The worker that holds a running run, and the end of its lease."""

    run_id: str
    claim_token: int
    worker_id: str
    expires_at: str
    reclaims: int

    def end_if_dead(self, now: str) -> str:
        """Return when the lease should end if its holder is found dead now.

        The first time, it ends at once. After that the run waits about 1 s, 3 s, 7 s and so on, up to the end
        of its lease, so that a task that kills its process does not take down one process after another. The
        wait has a jitter of 50%, so runs that died together resume at different times, and the innocent ones
        can finish.
        """
        wait = 2 ** min(self.reclaims, _MAX_DOUBLINGS) - 1
        spread = 0.5 + crc32(self.run_id.encode(errors="replace")) / 2**32
        return min(self.expires_at, add_seconds(now, wait * spread))


def presence_by_id(worker_id: str) -> str:
    """Return whether the worker's process exists, as a word, or `unknown` unless the id is `host:pid:thread`."""
    host, _, rest = worker_id.partition(":")
    pid = rest.partition(":")[0]
    return process_presence(host, int(pid)) if pid.isascii() and pid.isdigit() else "unknown"


def holders(connection: Connection, after: str, limit: int) -> list[LeaseHolder]:
    """Return the holders of the first `limit` leases that expire after the time `after`.

    Worker ids without a pool number are returned empty, because one damaged id would fail the whole query.
    """
    rows = connection.execute(
        """
        SELECT run_id, claim_token, CASE WHEN claimed_by LIKE '%:worker_%~%______' THEN claimed_by ELSE '' END,
               claim_expires_at, CAST(reclaims AS INTEGER)
        FROM runs INDEXED BY runs_running
        WHERE state = 'running' AND claim_expires_at > ? AND typeof(claim_expires_at) = 'text'
        ORDER BY claim_expires_at LIMIT ?
        """,
        (after, limit),
    )
    return [LeaseHolder(*row) for row in rows]


def lost_by(connection: Connection, run_id: str) -> str:
    """Return the id of the worker that last lost a run; empty if it is unknown or the run has slept since."""
    sql = """
        SELECT json_extract(lost, '$.worker') FROM runs
        WHERE run_id = ? AND CASE WHEN json_valid(lost) THEN available_at <= json_extract(lost, '$.at') END
    """
    return next((str(worker) for (worker,) in fetch(connection, sql, (run_id,))), "")


def stack_requests(connection: Connection) -> dict[str, str]:
    """Return, by run id, when an operator last requested the stack trace of each running run."""
    rows = fetch(
        connection,
        "SELECT run_id, stack_wanted_at FROM runs INDEXED BY runs_running "
        "WHERE state = 'running' AND claim_expires_at > '' AND stack_wanted_at IS NOT NULL",
    )
    return {run_id: str(at) for run_id, at in rows}


def end_leases(tx: Transaction, dead: Sequence[LeaseHolder]) -> list[LeaseHolder]:
    """End the leases of dead holders, and return those that still held their runs."""
    busy = tx.lock_free_runs([holder.run_id for holder in dead])
    ended = []
    for holder in dead:
        ends = holder.end_if_dead(tx.now)
        if holder.run_id not in busy and tx.changes(
            "UPDATE runs SET claim_expires_at = ? WHERE run_id = ? AND +state = 'running' AND claim_token = ? "
            "AND claimed_by = ? AND claim_expires_at > ?",
            (ends, holder.run_id, holder.claim_token, holder.worker_id, ends),
        ):
            tx.workers_to_wake += 1
            ended.append(holder)
    return ended
