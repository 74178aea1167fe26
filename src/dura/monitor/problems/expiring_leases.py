"""Finds the leases that have expired, or that nothing renews and that are in their last quarter.

A pool of an application renews its leases in the background, and its registration marks it as such a pool.
Any other lease is renewed only by a finished step or by `extend_claim`. The store records when such a lease
ends, but not when it began, so `LeaseWatch` works that out, or else guesses it.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Final

from dura.base.grouping import grouped
from dura.base.text.display import printable
from dura.db.connection import Row
from dura.db.read_transaction import ReadTransaction
from dura.monitor.format.cells import plain
from dura.monitor.format.format_values import ago, countdown, worker_name
from dura.monitor.lists.store.pools import renewing_workers
from dura.monitor.problems.problem import (
    MORE_WORKERS,
    Kind,
    Problem,
    Severity,
    also,
    field_filter,
    seconds_since,
)
from dura.parsing.durations import DEFAULT_LEASE_SECONDS
from dura.records import Lease, Snapshot
from dura.records.monitor.pools import StaleRun
from dura.records.monitor.wait_reasons import LATE_SECONDS
from dura.store.queries.decode_rows import moment_of, object_of
lazy from dura.monitor.lists.tasks.leases_and_sleepers import leases
lazy from dura.monitor.task import explain

# --- reading ------------------------------------------------------------------------------------------------


_MAX_LEASES: Final = 100
"""How many of the leases that end next are judged."""

_MAX_TIMED_LEASES: Final = 20
"""Maximum number of leases whose beginning is looked up only to draw their bars."""

_LAST_PART: Final = 0.25

_DEFAULT_LEASE: Final = timedelta(seconds=DEFAULT_LEASE_SECONDS)

_MAX_CLAIM_DELAY_SECONDS: Final = 2.0
"""How long an idle worker may take to claim a run that has become due again."""


class LeaseWatch:
    """Finds leases that have expired or soon will, by tracking them from one monitor snapshot to the next."""

    def __init__(self) -> None:
        self._seen: dict[tuple[str, str], tuple[datetime | None, datetime]] = {}
        """For each lease, by its run and its end, the time of the last snapshot before it appeared, if that
        is known, and of the first snapshot that had it."""
        self._recorded: dict[tuple[str, str], datetime | None] = {}
        """The cached result of `_recorded_beginning` for each lease."""
        self._saw_all_at: datetime | None = None
        """The time of the previous snapshot, if that saw all leases."""
        self._first: dict[str, Row] = {}
        """The leases that end first, by run id, as `endangered` has last read them."""

    def endangered(self, tx: ReadTransaction) -> tuple[Lease, ...]:
        """Return the leases that have expired or are about to expire without renewal, the earliest end first."""
        rows = tx.rows(
            """
            SELECT run_id, claim_expires_at, task_id, claimed_by, started_at, available_at, lost
            FROM runs WHERE state = 'running' ORDER BY claim_expires_at LIMIT ?
            """,
            (_MAX_LEASES,),
        )
        self._seen = {
            _key(row): self._seen.get(_key(row)) or (self._just_before(tx, row), tx.moment) for row in rows
        }
        self._recorded = {key: began for key, began in self._recorded.items() if key in self._seen}
        self._first = {row["run_id"]: row for row in rows[:_MAX_TIMED_LEASES]}
        self._saw_all_at = tx.moment if len(rows) < _MAX_LEASES and not tx.truncated else None

        # No lease began before its run did, so most leases need no further query.
        late = [row for row in rows if _is_ending(tx, row, moment_of(row["started_at"]))]
        holders = {row["claimed_by"] for row in late}
        # In a store that is too old to record pools, any worker may renew its leases.
        renewed = renewing_workers(tx, holders) if tx.records_pools else holders
        run_ids = {
            row["run_id"]
            for row in late
            if _is_ending(tx, row, None if row["claimed_by"] in renewed else self._beginning(tx, row))
        }
        return tuple(each for each in leases(tx, _MAX_LEASES) if each.run_id in run_ids) if run_ids else ()

    def with_beginnings(self, tx: ReadTransaction, found: Sequence[Lease]) -> tuple[Lease, ...]:
        """Return the leases with `began_at` set for those that end first. Call `endangered` before this."""
        return tuple(
            replace(each, began_at=self._beginning(tx, self._first[each.run_id]))
            if each.run_id in self._first and not each.is_renewed
            else each
            for each in found
        )

    def _just_before(self, tx: ReadTransaction, row: Row) -> datetime | None:
        """Return the time of the previous snapshot, as an estimate of when a new lease began.

        Return None if that snapshot is so old that the lease would seem much longer than it is.
        """
        end, before = moment_of(row["claim_expires_at"]), self._saw_all_at
        return before if end and before and tx.moment - before <= (end - tx.moment) / 2 else None

    def _beginning(self, tx: ReadTransaction, row: Row) -> datetime | None:
        if (key := _key(row)) not in self._recorded:
            self._recorded[key] = _recorded_beginning(tx, row)
        not_before, first_seen = self._seen[key]
        known = max(filter(None, (self._recorded[key], not_before)), default=None)
        return known or _guessed_beginning(row, first_seen, tx.moment)


def _key(row: Row) -> tuple[str, str]:
    return row["run_id"], row["claim_expires_at"]


def _is_ending(tx: ReadTransaction, row: Row, began: datetime | None) -> bool:
    """Whether a lease has expired, or is in the last quarter of the time from `began` to its end."""
    if (end := moment_of(row["claim_expires_at"])) is None:
        return False
    return end <= tx.moment or (began is not None and end - tx.moment < (end - began) * _LAST_PART)


def _recorded_beginning(tx: ReadTransaction, row: Row) -> datetime | None:
    """Return the time of the claim, takeover or step that began a lease, or None if something else began it.

    Times are stored to the microsecond, and a lease lasts a whole number of seconds. So the beginning of a
    lease has the same fraction of a second as its end. `extend_claim` records no time, so no stored time
    matches a lease that it began.
    """
    steps = tx.rows(
        """
        SELECT max(updated_at) FROM checkpoints
        WHERE task_id = ? AND updated_at >= ? AND substr(updated_at, 21, 6) = substr(?, 21, 6)
        """,
        (row["task_id"], row["started_at"], row["claim_expires_at"]),
    )
    end = moment_of(row["claim_expires_at"])
    stored = (*(step[0] for step in steps), row["available_at"], row["started_at"])
    times = filter(None, (*map(moment_of, stored), _lost_at(row)))
    return max((at for at in times if end and not (end - at) % timedelta(seconds=1)), default=None)


def _guessed_beginning(row: Row, first_seen: datetime, now: datetime) -> datetime | None:
    """Guess the beginning of a lease by assuming the default length. Return None if it may still be renewed.

    A single snapshot cannot tell the end of a long lease from a short lease that `keep_alive` renews. So the
    guess needs one of two signs. Either the lease would have begun just after its run became due again, or
    half of the time that was left at `first_seen` has passed. `keep_alive` renews a lease after a third.
    """
    end, started = moment_of(row["claim_expires_at"]), moment_of(row["started_at"])
    if end is None or started is None:
        return None
    due = max(filter(None, (started, moment_of(row["available_at"]), _lost_at(row))))
    delay = (end - due - _DEFAULT_LEASE).total_seconds()
    follows_due_time = due > started and 0 <= delay <= _MAX_CLAIM_DELAY_SECONDS
    is_neglected = end - now <= (end - first_seen) / 2
    return due + timedelta(seconds=max(delay, 0)) if follows_due_time or is_neglected else None


def _lost_at(row: Row) -> datetime | None:
    """Return when the run was last taken from a worker, or None if it never was."""
    return moment_of(object_of(row["lost"]).get("at"))


# --- showing ------------------------------------------------------------------------------------------------


EXTEND: Final = "if the step is still working, extend the lease with `dura extend`"


def expiring_leases(snapshot: Snapshot, now: datetime, severity: Severity) -> Iterator[Problem]:
    """Yield one problem per task name, for example `export loses its lease in 14s`.

    The problem describes the lease that ends first among the tasks of that name.
    """
    gone = {worker.worker_id for worker in snapshot.workers if worker.presence == "gone"}
    # Skip dead workers and leases that expired a while ago, because `holdups` reports those.
    expiring = (
        lease
        for lease in snapshot.endangered
        if lease.worker_id not in gone and seconds_since(lease.expires_at, snapshot.taken_at) < LATE_SECONDS
    )
    for name, (first, *others) in grouped(expiring, lambda lease: lease.name).items():
        sentence = f"lost its lease {ago(first.expires_at, now)} ago"
        if seconds_since(first.expires_at, now) < 0:
            sentence = f"loses its lease in {countdown(first.expires_at, now)}"
        if first.fails_at_expiry:
            sentence += ", which makes the task fail"
        yield Problem(
            kind=Kind.LEASE_EXPIRING,
            severity=severity,
            weight=870,
            key=f"lease {name}",
            label=printable(name),
            sentence=sentence + also(len(others)),
            reason=sentence,
            detail="nothing renews it",
            since=first.held_since,
            count=1 + len(others),
            view="leases",
            filter=field_filter("name", name),
            task_id=first.task_id,
            tasks=1 + len(others),
            advice=EXTEND,
            actions=("extend",),
        )


def with_stale_runs(found: list[Problem], snapshot: Snapshot) -> list[Problem]:
    """Return `found` plus a problem for each task name that is still being executed after its lease was lost.

    While a task outlasts its lease, the advice to add workers is replaced, since they would run that task
    again.
    """
    taken = ((each.worker_id, each.stale) for each in snapshot.workers if each.stale and each.stale.was_taken)
    stale = [_problem(runs, snapshot) for runs in grouped(taken, lambda each: each[1].name).values()]
    if cause := next((each for each in stale if each.actions), None):
        instead = f"make sure that {cause.label} does not run longer than its lease"
        found = [replace(each, advice=each.advice.replace(MORE_WORKERS, instead)) for each in found]
    return found + stale


def _problem(runs: Sequence[tuple[str, StaleRun]], snapshot: Snapshot) -> Problem:
    held = {lease.task_id for worker in snapshot.workers for lease in worker.holding}
    worker_id, run = max(
        runs, key=lambda each: (not each[1].renews, each[1].task_id in held, each[1].is_reported)
    )
    tasks = [each.task_id for _, each in runs]
    copies = tasks.count(run.task_id) + (run.task_id in held)
    what = f"step {run.step_name}" if run.step_name else "it"
    how = "still " if copies == 1 else ""
    times = {1: "", 2: " twice at once"}.get(copies, f" {copies} times at once")
    happened = "was taken from its worker" if run.renews else "ran longer than its lease"
    sentence = f"{happened}; {what} may {how}be running{times}"
    place = f" at {plain(explain.where(run.stack))}" if run.stack else ""
    return Problem(
        kind=Kind.LEASE_EXPIRED,
        # A pool that renews its leases loses one only if it was frozen, or an operator has released the task.
        severity=Severity.NOTICE if run.renews else Severity.WARNING,
        weight=875,
        key=f"stale {run.name}",
        label=printable(run.name),
        sentence=printable(
            f"{sentence}{also(len(set(tasks)) - 1)} ({worker_name(worker_id)} lost the lease{place})"
        ),
        reason=printable(f"{what} may {how}be running{times}"),
        detail=happened,
        count=len(set(tasks)),
        view="workers",
        task_id=run.task_id,
        tasks=len(set(tasks)),
        advice=f"restart that worker if it hangs; {explain.LEASE_OPTION}"
        if run.renews
        else explain.LONGER_LEASE,
        actions=("extend",) if run.task_id in held and not run.renews else (),
    )
