"""Finds the session that keeps others from writing to a store. It needs no privileges."""

from __future__ import annotations

from typing import Final

from dura.db.lock_watch import LockWatch
from dura.db.postgres.connection import ServerConnection
from dura.db.postgres.server import Server
from dura.records import WriteFault

_BLOCKER: Final = """
    WITH locks AS MATERIALIZED (
        SELECT pid, virtualtransaction, granted, mode,
               database = here.oid AND locktype = 'advisory' AND objsubid = 2
                   AND classid = hashtext(:schema || ' store')::oid AS of_writer,
               database = here.oid AND locktype = 'relation' AND relation = ANY (ARRAY(
                   SELECT to_regclass(quote_ident(:schema) || '.' || name)::oid
                   FROM unnest(ARRAY['tasks', 'runs', 'checkpoints', 'waits', 'events', 'state']) name)) AS of_table
        FROM pg_locks, (SELECT oid FROM pg_database WHERE datname = current_database()) here
    ), blockers AS (
        SELECT pid, virtualtransaction, true AS blocks_all FROM locks WHERE granted AND (of_writer OR of_table)
        AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
        AND NOT (of_writer AND mode = 'ShareLock')
        UNION
        SELECT pid, virtualtransaction, false FROM locks WHERE virtualtransaction = :known OR pid = ANY (ARRAY(
            SELECT unnest(pg_blocking_pids(pid)) FROM locks
            WHERE NOT granted AND pid = ANY (ARRAY(SELECT pid FROM locks WHERE of_writer OR of_table))))
    )
    SELECT b.pid, b.virtualtransaction, b.blocks_all, a.application_name,
           extract(epoch FROM clock_timestamp() - a.xact_start)::float8
    FROM blockers b LEFT JOIN pg_stat_activity a ON a.pid = b.pid WHERE NOT pg_is_in_recovery()
    ORDER BY b.blocks_all DESC, b.virtualtransaction = :known DESC, a.xact_start LIMIT 1
"""
"""Selects one session that blocks writers: it locks the store or a table, or a writer is waiting for it.

Every writer holds the store's advisory lock in shared mode. Writers wait only briefly before they retry, so a
transaction that was once seen blocking a writer (`:known`) counts as a blocker until it ends.
"""


class ServerFaults:
    """Tracks the transaction that blocks writes to a store, across the monitor's snapshots."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._watch = LockWatch()
        self._transaction = ""

    def current_faults(self, connection: ServerConnection) -> tuple[WriteFault, ...]:
        """Return the lock that has blocked writes for long, if there is one."""
        known = self._transaction
        lock = self.blocker(connection)
        fault = lock and self._watch.judge(lock, is_same=self._transaction == known)
        return (fault,) if fault else ()

    def blocker(self, connection: ServerConnection) -> WriteFault | None:
        """Return a lock that blocks writes now, however briefly it has been held, or None."""
        row = connection.execute(
            _BLOCKER, {"schema": self._server.schema, "known": self._transaction}
        ).fetchone()
        if row is None:
            self._transaction = ""
            return None
        pid, self._transaction, blocks_all, command, seconds = row
        return WriteFault(
            cause="locked" if blocks_all else "rows_locked", pid=pid, command=command or "", seconds=seconds
        )
