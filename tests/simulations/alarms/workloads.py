"""Healthy workloads, by seed. Times are seconds since the store was created."""

import math
from dataclasses import dataclass, replace
from random import Random

MINUTE, HOUR, DAY = 60, 3600, 86_400

SHAPES = ("steady", "bursty", "periodic", "rare")
NAMES = ("charge", "notify", "render")
BATCH = "import"
"""The name of the tasks of a one-off batch, and of a new store's first long task."""

_HISTORIES = (0, 20 * MINUTE, 3 * HOUR, 3 * HOUR, 8 * HOUR, 8 * HOUR, 26 * HOUR, 50 * HOUR)
_MOST_TASKS_IN_HISTORY = 700
"""A longer history has a lower rate, which keeps the simulation quick."""
_LONGEST_WITH_TAIL = 20
"""The tail of longer tasks would occupy the workers for hours, and the store would not be healthy."""
_ONE_LONG_IN = 7
_TAILS = (0.6, 1.2, 1.8)


@dataclass(frozen=True, kw_only=True)
class Job:
    """How the tasks of one name arrive and behave."""

    name: str
    seconds: float
    """The median time for which an attempt occupies a worker."""
    steps: int = 0
    """How many equal steps share that time. A task that loses its worker repeats only the unfinished one."""
    shape: str = "steady"
    gap: float = MINUTE
    """The mean time between two tasks."""
    group: int = 1
    """How many tasks arrive together, on average."""
    spread: float = 0.2
    """The standard deviation of the logarithm of the duration."""
    flaky: float = 0.0
    """The chance that a first or second attempt fails. Later attempts succeed."""
    backoff: float = 5.0
    priority: int = 0
    waits_for: str | None = None
    """`event`, `timer`, `key` or `rate`."""
    wait: float = 0.0
    """The length of the timer, or the median time until the event."""
    tail: float = 0.6
    """The standard deviation of the logarithm of the time until the event."""
    sleepers: float = 0.0
    """The share of the tasks that first sleep for a week."""
    timeout: float | None = None
    """Of the wait for the event. The task fails when it passes, unless it has a fallback."""
    has_fallback: bool = False
    keys: int = 1
    count: int = 1
    """How many tasks a key admits at once, or the rate admits in `per` seconds."""
    per: float = MINUTE

    @property
    def load(self):
        """How many workers it occupies, on average."""
        return self.seconds * math.exp(self.spread**2 / 2) * (1 + self.flaky + self.flaky**2) / self.gap

    def __str__(self):
        words = [f"{self.name} {self.shape} {self.group} per {self.gap * self.group:.0f}s"]
        words.append(f"takes {self.seconds:.0f}s")
        if self.steps:
            words.append(f"steps {self.steps}")
        if self.flaky:
            words.append(f"flaky {self.flaky:.0%}")
        if self.waits_for:
            details = {
                "event": f"{self.wait:.0f}s, tail {self.tail}, timeout {self.timeout}",
                "timer": f"{self.wait:.0f}s",
                "key": f"{self.keys} x {self.count}",
                "rate": f"{self.count} per {self.per:.0f}s",
            }
            words.append(f"{self.waits_for} {details[self.waits_for]}")
        return ", ".join(words)


@dataclass(frozen=True, kw_only=True)
class Arrival:
    """A task. Its label fixes its random draws, so that they are the same in every copy of the store."""

    label: str
    job: Job
    at: float
    key: int = 0

    def draw(self, purpose):
        return Random(f"{self.label}/{purpose}")


@dataclass(frozen=True, kw_only=True)
class Workload:
    seed: int
    jobs: tuple[Job, ...]
    workers: int
    change_at: int
    end_at: int
    arrivals: tuple[Arrival, ...]
    tick: int = MINUTE
    """How often the pools record. A workload that goes on for days does so seldom, which keeps the simulation quick."""
    has_pools: bool = True
    """Whether its pools run before the change. Otherwise the change starts the first ones."""

    @property
    def is_long(self):
        return self.end_at - self.change_at > DAY

    def __str__(self):
        jobs = "; ".join(map(str, self.jobs))
        return f"{self.change_at / HOUR:.1f}h of history, {self.workers} workers; {jobs}"


def generate(seed):
    random = Random(f"workload {seed}")
    if seed % _ONE_LONG_IN == _ONE_LONG_IN - 1:
        return _for_days(seed, random)
    shape = SHAPES[seed % len(SHAPES)]
    history = random.choice(_HISTORIES)
    end_at = history + (8 if shape == "rare" else 3) * HOUR
    others = ("rare",) if shape == "rare" else ("steady", "bursty", "periodic")
    shapes = [shape, *random.choices(others, k=random.choice((0, 0, 1, 1, 2)))]
    jobs = tuple(
        _job(random, name, each, history, len(shapes)) for name, each in zip(NAMES, shapes, strict=False)
    )
    return _workload(seed, random, jobs, history, end_at)


def first_day(seed):
    """A store without history or pools, with a few short tasks and one long import.

    No step takes an hour. Without a history, nobody could tell such a step from one that hangs.
    """
    random = Random(f"first day {seed}")
    steps = random.choice((1, 1, 6, 30))
    seconds = (random.uniform(12, 50) if steps == 1 else random.uniform(40, 90)) * MINUTE
    mail = Job(name="notify", seconds=random.uniform(1, 5), gap=random.uniform(4, 10) * MINUTE)
    load = Job(name=BATCH, seconds=seconds, steps=steps, spread=0, gap=DAY)
    # The time suffices to see the harm of an import that hangs, or that is restarted over and over.
    end_at = round(max(3 * seconds, seconds + HOUR)) + 20 * MINUTE
    workload = _workload(seed, random, (mail,), 0, end_at)
    first = Arrival(label=f"{seed}/{mail.name}/first", job=mail, at=0)
    long = Arrival(label=f"{seed}/{BATCH}", job=load, at=random.uniform(0, 5 * MINUTE))
    arrivals = (first, *workload.arrivals, long)
    return replace(workload, jobs=(mail, load), workers=3, arrivals=arrivals, has_pools=False)


def _for_days(seed, random):
    """Orders that wait for events, alone or beside a nightly batch or tasks that sleep for a week."""
    history = random.choice((12, 26, 50)) * HOUR
    timeout = random.choice((None, None, 2 * HOUR))
    order = Job(
        name="charge",
        seconds=random.uniform(1, 20),
        gap=random.uniform(15, 25) * MINUTE,
        waits_for="event",
        wait=random.uniform(0.3, 3) * MINUTE,
        tail=random.choice(_TAILS),
        timeout=timeout,
        has_fallback=timeout is not None,
    )
    nightly = Job(name="render", seconds=random.uniform(60, 200), shape="periodic", gap=DAY / 50, group=50)
    reminder = Job(name="notify", seconds=2, gap=HOUR, sleepers=0.3)
    jobs = (order, *random.choice(((), (replace(nightly, priority=-1),), (reminder,))))
    workload = _workload(seed, random, jobs, history, history + random.choice((40, 60)) * HOUR)
    return replace(workload, tick=10 * MINUTE)


def _workload(seed, random, jobs, history, end_at):
    arrivals = [
        Arrival(label=f"{seed}/{job.name}/{number}", job=job, at=at, key=random.randrange(job.keys))
        for job in jobs
        for number, at in enumerate(_times(random, job, end_at))
        if at < end_at
    ]
    return Workload(
        seed=seed,
        jobs=jobs,
        workers=max(2, math.ceil(sum(job.load for job in jobs) / random.uniform(0.25, 0.6))),
        change_at=history,
        end_at=end_at,
        arrivals=tuple(arrivals),
    )


def _job(random, name, shape, history, names):
    if shape == "rare":
        gap = random.uniform(15, 40) * MINUTE
    else:
        gap = max(random.uniform(35, 100), history / _MOST_TASKS_IN_HISTORY) * names
    group = 1
    if shape == "bursty":
        group = max(3, round(random.uniform(10, 30) * MINUTE / gap))
    elif shape == "periodic":
        period = max(random.choice((2, 5, 15, 30, 60)), math.ceil(gap / MINUTE)) * MINUTE
        group = max(1, round(period / gap))
        gap = period / group
    usual = {
        "name": name,
        "shape": shape,
        "gap": gap,
        "group": group,
        "seconds": math.exp(random.uniform(math.log(1), math.log(180))),
        "spread": random.choice((0.1, 0.3, 0.6, 1.0, 1.4)),
        "flaky": random.choice((0, 0, 0, 0.03, 0.1, 0.25)),
        "backoff": random.choice((1, 5, 30)),
    }
    if usual["seconds"] > _LONGEST_WITH_TAIL:
        usual["spread"] = min(usual["spread"], 1.0)
    return Job(**usual, **_waiting(random, Job(**usual)))


def _waiting(random, job):
    """What the tasks wait for. Keys and rates admit at least twice the usual traffic."""
    match random.choice((None, None, "event", "event", "timer", "key", "rate")):
        case "event":
            wait = random.uniform(0.5, 8) * MINUTE
            timeout = random.choice((None, None, HOUR))
            # A healthy task never reaches its timeout.
            tail = 0.6 if timeout else random.choice(_TAILS)
            return {"waits_for": "event", "wait": wait, "timeout": timeout, "tail": tail}
        case "timer":
            return {"waits_for": "timer", "wait": random.choice((1, 5, 20)) * MINUTE}
        case "key":
            keys = random.randint(1, 4)
            return {"waits_for": "key", "keys": keys, "count": math.ceil(2.5 * _key_load(job) / keys)}
        case "rate":
            per = MINUTE * math.ceil(job.gap / 2 / MINUTE)
            return {"waits_for": "rate", "per": per, "count": math.ceil(2 * (1 + job.flaky) * per / job.gap)}
    return {}


def _key_load(job):
    """A task keeps its place under a key during its backoff."""
    return job.load + job.flaky * job.backoff / job.gap


def _times(random, job, end_at):
    period = job.gap * job.group
    at = random.uniform(0, period)
    while at < end_at:
        if job.shape == "bursty":
            size = round(job.group * random.uniform(0.5, 1.5))
            yield from sorted(at + random.uniform(0, MINUTE) for _ in range(size))
        else:
            yield from [at] * job.group
        at += period if job.shape == "periodic" else random.expovariate(1 / period)
