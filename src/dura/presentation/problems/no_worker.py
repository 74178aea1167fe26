"""One line for all that follows from the lack of a worker: due tasks, interrupted runs and schedules."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final

from dura.presentation.problems.headline import has_no_worker
from dura.presentation.problems.holdups import fate
from dura.presentation.problems.problem import Kind, Problem, Severity, worst
from dura.records import Cause, Snapshot
from dura.text.display import plural

_CONSEQUENCES: Final = (Kind.WORKER_DIED, Kind.LEASE_EXPIRED, Kind.SCHEDULE_UNSERVED)


def no_worker(snapshot: Snapshot, now: datetime) -> Problem:
    """For example `no worker is running; web1:90 has died`. The store must have had a pool."""
    return Problem(
        kind=Kind.NO_POOL,
        severity=Severity.WARNING,
        weight=850,
        key="no pool",
        label="no worker",
        sentence=f"is running{fate(snapshot.pools[0], now)}",
        view="workers",
        advice="start a worker",
    )


def with_consequences_merged(found: Sequence[Problem], snapshot: Snapshot, now: datetime) -> list[Problem]:
    """Make one problem of those that a missing worker causes, in the whole store or in one queue."""
    causes = [each for each in found if each.kind is Kind.NO_POOL]
    if has_no_worker(snapshot):
        effects = [each for each in found if each.kind in _CONSEQUENCES]
        if len(causes) + len(effects) < 2:
            return [*found]
        groups = [(causes[0] if causes else no_worker(snapshot, now), effects)]
    else:
        groups = [(cause, _deaths_behind(cause, found, snapshot)) for cause in causes]
    kept = [each for each in found if not any(each is cause or each in effects for cause, effects in groups)]
    return [*kept, *(_merged(cause, effects, snapshot) for cause, effects in groups)]


def _deaths_behind(cause: Problem, found: Sequence[Problem], snapshot: Snapshot) -> list[Problem]:
    """The lines about dead workers of the queue that has no pool."""
    ends = [each.end for each in snapshot.holdups if cause.subject in ("", each.end.queue)]
    last = {end.subject for end in ends if end.cause is Cause.NO_POOL}
    subjects = {end.queue for end in ends} | {
        f"{p.host}:{p.pid}" for p in snapshot.pools if p.pool_id in last
    }
    return [each for each in found if each.kind is Kind.WORKER_DIED and each.subject in subjects]


def _merged(cause: Problem, effects: Sequence[Problem], snapshot: Snapshot) -> Problem:
    """For example `no worker is running: 5 waiting, the oldest 1m; web1:90 has died; 2 runs are interrupted`."""
    runs = sum(
        each.tasks
        for each in snapshot.holdups
        if each.end.cause in (Cause.WORKER_DIED, Cause.LEASE_EXPIRED)
        and any(
            effect.kind.value == each.end.cause and effect.subject == each.end.queue for effect in effects
        )
    )
    more = f"; {plural(runs, 'run')} {'is' if runs == 1 else 'are'} interrupted" if runs else ""
    if of_schedules := worst(each for each in effects if each.kind is Kind.SCHEDULE_UNSERVED):
        more += (
            "; scheduled work is overdue" if of_schedules is Severity.CRITICAL else "; no schedule will run"
        )
    severity = worst([cause, *effects]) or cause.severity
    return replace(cause, severity=severity, sentence=cause.sentence + more, tasks=cause.tasks + runs)
