"""What can change in a workload. Only the judge decides whether a change was harmful."""

import math
from dataclasses import dataclass, field, replace
from random import Random

from simulations.alarms.workloads import BATCH, DAY, HOUR, MINUTE, Arrival, Job

_BACKFILL_TASKS = 240
_MOST_ADDED_TASKS = 1000
_TASKS_BEFORE_SLOWING = 5
"""A name that was slow from its first task is the same as a healthy name with longer tasks."""


@dataclass(frozen=True, kw_only=True)
class Change:
    """It applies to the tasks of the name `target` that arrive from then on, or within its `episodes`."""

    kind: str
    strength: str = ""
    target: str | None = None
    failing_attempts: float = 0.0
    failing_tasks: float = 0.0
    slowdown: float = 1.0
    lost_events: float = 0.0
    endless: str | None = None
    """The label of a task that is retried for ever."""
    lost_pools: int = 0
    """One pool has a single worker, and the other has the rest. The larger one is killed first."""
    crash_every: float = 0.0
    """The larger pool is killed at this interval, and a new one takes its place."""
    hangs: str | None = None
    """The label of a task whose last step hangs until its worker is restarted."""
    stop_after: float | None = None
    """All pools are asked to stop so many seconds after the change."""
    gap: float = 0.0
    """How long it then takes for new pools to start, or for the first pools of a new store."""
    watched_for: float = math.inf
    """The case ends so many seconds after the change."""
    episodes: tuple[tuple[float, float], ...] = ((0, math.inf),)
    """When it applies, in seconds from the change."""
    events_catch_up: bool = False
    """Whether the events that an episode has held back come at its end."""
    judged_after: float = 0.0
    """The judge looks at the tasks that arrive from so many seconds after the change."""
    alarm_after: float = 0.0
    """An earlier alarm does not count, since the harm goes on or has come back."""
    added: tuple[Arrival, ...] = field(default=(), repr=False)
    is_lasting: bool = True
    is_operation: bool = False
    """Whether it is a deploy, a cold start, a first day or a backfill. These have a score of their own."""

    def __str__(self):
        return " ".join(filter(None, (self.kind, self.strength, self.target and f"of {self.target}")))


UNCHANGED = Change(kind="twin")


def changes_of(workload):
    """One or two operations, three mild changes and four severe ones.

    A loss of workers comes last, since a killed pool cannot come back.
    """
    random = Random(f"changes {workload.seed}")
    if workload.is_long:
        return random.sample(list(_for_days(random, workload)), 2)
    chosen = random.sample(list(_mild(random, workload)), 3)
    # Few workloads allow the specific changes, so one of them is always taken.
    specific = list(_specific(random, workload))
    specific = random.sample(specific, min(len(specific), 1))
    chosen += specific + random.sample(list(_severe(random, workload)), 4 - len(specific))
    operations = [replace(each, is_operation=True) for each in _operations(workload)]
    return operations + sorted(chosen, key=lambda change: change.lost_pools or change.crash_every)


def changes_of_first_day(workload):
    """The healthy first day, which is the twin, a cold start, and for some seeds a harmful sibling."""
    random, long = Random(f"first changes {workload.seed}"), workload.arrivals[-1]
    gap, short = random.randint(20, 90), {"watched_for": 10 * MINUTE}
    changes = [
        Change(kind="first day", watched_for=long.at + long.job.seconds + 10 * MINUTE),
        Change(kind="cold start", strength=f"of {gap}s", gap=gap, **short),
    ]
    if workload.seed % 5 == 0:
        changes.append(Change(kind="first pools never come", gap=math.inf, **short))
    elif workload.seed % 5 == 1:
        changes.append(Change(kind="first import hangs", hangs=long.label))
    return [replace(each, is_operation=True) for each in changes]


def _operations(workload):
    """A deploy, and for some seeds a backfill or a deploy that fails."""
    random = Random(f"operations {workload.seed}")
    # A task arrives just before the stop, or just after it.
    arrival = random.choice(sorted(each.at for each in _later(workload))[:3])
    stop_after = max(arrival - workload.change_at + random.uniform(-15, 3), 0)
    deploy = {"stop_after": stop_after, "watched_for": stop_after + 15 * MINUTE}
    gap = random.randint(20, 90)
    yield Change(kind="deploy", strength=f"with a gap of {gap}s", gap=gap, **deploy)
    if workload.seed % 3 == 0:
        hours, spare = random.choice((1.5, 2.5)), workload.workers - sum(each.load for each in workload.jobs)
        job = Job(name=BATCH, seconds=hours * HOUR * spare / _BACKFILL_TASKS, priority=-10)
        backfill = _batch(workload, f"backfill for {hours}h", job, _BACKFILL_TASKS)
        yield replace(backfill, watched_for=hours * HOUR + 20 * MINUTE)
    elif workload.seed % 3 == 1:
        yield Change(kind="new pools never come", gap=math.inf, **deploy)


def _for_days(random, workload):
    job, length = workload.jobs[0], workload.end_at - workload.change_at
    lost = {"target": job.name, "lost_events": random.choice((0.5, 1.0)), "alarm_after": length - 3 * HOUR}
    strength = f"{lost['lost_events']:.0%}"
    yield Change(kind="events stop for days", strength=strength, judged_after=length - DAY, **lost)
    first, second = (0, random.choice((4, 14)) * HOUR), (length - 8 * HOUR, math.inf)
    twice = {"episodes": (first, second), "judged_after": second[0], "events_catch_up": True}
    yield Change(kind="events stop twice", strength=strength, **twice, **lost)
    if job.timeout is None:
        yield Change(kind="events are lost once", strength=strength, episodes=(first,), **lost)


def _mild(random, workload):
    job = random.choice(workload.jobs)
    factor = random.choice((0.3, 0.7))
    yield Change(kind="faster", strength=f"x{factor}", target=job.name, slowdown=factor)
    factor = random.choice((1.1, 1.3))
    yield Change(kind="a little slower", strength=f"x{factor}", target=job.name, slowdown=factor)
    yield _traffic(random, workload, "more traffic", job, random.choice((1.1, 1.25, 1.5)))
    if random.random() < 0.5:
        batch = Job(name=BATCH, seconds=random.uniform(1, 3), priority=-1)
        yield _batch(workload, "batch at low priority", batch, random.choice((100, 300)))
    else:
        batch = Job(name=BATCH, seconds=2, priority=-1, waits_for="rate", count=random.choice((2, 6)))
        yield _batch(workload, "batch under a rate", batch, 120)


def _severe(random, workload):
    job = random.choice(workload.jobs)
    share = random.choice((0.3, 0.6, 0.9, 1.0))
    yield Change(kind="attempts fail", strength=f"{share:.0%}", target=job.name, failing_attempts=share)

    job = random.choice(workload.jobs)
    share = random.choice((0.15, 0.3, 0.6, 1.0))
    yield Change(kind="tasks fail", strength=f"{share:.0%}", target=job.name, failing_tasks=share)

    job = random.choice(workload.jobs)
    before = sum(each.job is job and each.at < workload.change_at for each in workload.arrivals)
    if before >= _TASKS_BEFORE_SLOWING:
        factor = random.choice((4, 6, 10, 30))
        yield Change(kind="slower", strength=f"x{factor}", target=job.name, slowdown=factor)

    if pools := random.choice((0, 0, 1, 2)):
        yield Change(kind="workers lost", strength="all" if pools == 2 else "all but one", lost_pools=pools)
    else:
        minutes = random.choice((2, 5, 10))
        yield Change(kind="crash loop", strength=f"every {minutes}m", crash_every=minutes * MINUTE)

    first = min(_later(workload), key=lambda each: each.at)
    yield Change(kind="endless retries", target=first.job.name, endless=first.label)

    minutes, size = random.choice((30, 60, 120)), random.choice((60, 200))
    batch = Job(name=BATCH, seconds=minutes * MINUTE * workload.workers / size)
    yield _batch(workload, f"batch for {minutes}m", batch, size)

    job = max(workload.jobs, key=lambda each: each.load)
    spare = workload.workers * random.choice((1.2, 1.5, 3)) - sum(each.load for each in workload.jobs)
    if job.waits_for not in ("key", "rate"):
        yield from _overload(random, workload, "outgrows workers", job, 1 + spare / job.load)


def _specific(random, workload):
    for job in workload.jobs:
        excess = random.choice((1.2, 1.5, 3))
        if job.waits_for == "event":
            share = random.choice((0.2, 0.5, 1.0))
            yield Change(kind="events stop", strength=f"{share:.0%}", target=job.name, lost_events=share)
        elif job.waits_for == "key":
            factor = excess * job.count * job.keys / job.load
            yield from _overload(random, workload, "outgrows key", job, factor)
        elif job.waits_for == "rate":
            factor = excess * job.count / job.per * job.gap
            yield from _overload(random, workload, "outgrows rate", job, factor)


def _overload(random, workload, kind, job, factor):
    """More traffic for the job's first key, unless that would take too long to simulate."""
    if (factor - 1) * (workload.end_at - workload.change_at) / job.gap / job.keys <= _MOST_ADDED_TASKS:
        yield _traffic(random, workload, kind, job, factor, key=0)


def _traffic(random, workload, kind, job, factor, key=None):
    """Multiply the arrivals of a job. Groups become larger, and single tasks more frequent."""
    within = {"periodic": 0, "bursty": MINUTE}.get(job.shape, 3 * job.gap)
    added = [
        replace(each, label=f"{each.label}+{copy}", at=each.at + random.uniform(0, within))
        for each in _later(workload)
        if each.job is job and key in (None, each.key)
        for copy in range(int(factor - 1 + random.random()))
    ]
    return Change(kind=kind, strength=f"x{factor:.2f}", target=job.name, added=tuple(added))


def _batch(workload, kind, job, size):
    at = workload.change_at + MINUTE / 2
    added = tuple(Arrival(label=f"{workload.seed}/{BATCH}/{n}", job=job, at=at) for n in range(size))
    return Change(kind=kind, strength=f"({size} tasks)", added=added, is_lasting=False)


def _later(workload):
    return [each for each in workload.arrivals if each.at >= workload.change_at]
