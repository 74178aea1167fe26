"""The rows of the table, in its order."""

from __future__ import annotations

from typing import Any, Final

from benchmarks.row import Measure, Row, Target
from benchmarks.systems import BARE, DBOS, EVERYONE, FUNCTIONS, HUEY, OURS, RELEASE, UPGRADED

_BOTH: Final = (OURS, RELEASE)
_RATE: Final = Measure("rate", "", "rate", more_is_better=True)
_CPU: Final = Measure("cpu", "processor time per task", "seconds")

_ONCE: Final = {"quick": 1, "full": 1, "large": 1}
_SELDOM: Final = {"quick": 1, "full": 3, "large": 3}
_TWICE: Final = {"quick": 2}


def _times_release(value: float, measure: str = "rate", of: str = "") -> Target:
    return Target(measure, value, peer=RELEASE.id, of=of)


def _handlers(milliseconds: int, workers: int) -> Row:
    return Row(
        f"handlers-{milliseconds}ms-{workers}",
        f"handlers that wait {milliseconds} ms, FULL, {workers} workers",
        "handlers",
        _BOTH,
        (
            Measure("rate", "tasks/s", "rate", more_is_better=True),
            Measure("gap", "time between two handlers of a worker", "seconds"),
        ),
        (_times_release(1), _times_release(1, "gap")),
        options={"workers": workers, "wait": milliseconds / 1000},
    )


def _steps(workers: int, least: float) -> Row:
    return Row(
        f"steps-{workers}",
        f"five-step tasks/s, FULL, {workers} workers",
        "drain",
        (*_BOTH, DBOS, BARE),
        (_RATE, _CPU),
        (_times_release(least),),
        options={"workers": workers, "steps": 5},
        fill=0.2,
    )


def _drain(name: str, workers: int, fill: float, targets: tuple[Target, ...], level: str = "FULL") -> Row:
    return Row(
        f"{name}-{workers}",
        f"no-op tasks/s, {level}, {workers} worker{'s' if workers > 1 else ''}",
        "drain",
        (*EVERYONE, BARE),
        (_RATE, _CPU),
        targets,
        level,
        {"workers": workers},
        fill=fill,
    )


_CLAIMED: Final = {
    "tiny": [300, 1_000],
    "quick": [1_000, 30_000],
    "full": [1_000, 10_000, 100_000, 1_000_000],
    "large": [1_000, 10_000, 100_000, 1_000_000, 10_000_000],
}
_COUNTED: Final = {
    "tiny": [1_000],
    "quick": [50_000],
    "full": [1_000_000],
    "large": [1_000_000, 10_000_000],
}
_WATCHED: Final = {**_COUNTED, "tiny": [20_000]}


def _sized(sizes: dict[str, list[int]]) -> dict[str, dict[str, Any]]:
    return {scale: {"sizes": counts} for scale, counts in sizes.items()}


def _each_size(sizes: dict[str, list[int]]) -> list[int]:
    return sorted({size for counts in sizes.values() for size in counts})


def _claims(state: str, title: str) -> Row:
    return Row(
        f"claims-{state}",
        f"a claim, {title}",
        "claims",
        (OURS, UPGRADED, RELEASE),
        (
            *(Measure(f"claim {size}", f"{size:,} rows", "seconds") for size in _each_size(_CLAIMED)),
            Measure("growth", "slowest to smallest", "ratio"),
        ),
        (Target("growth", 1.5), Target("growth", 2.5, system=UPGRADED.id)),
        options={"mix": state},
        sized=_sized(_CLAIMED),
        rounds=_ONCE,
        timed=False,
        large=True,
    )


def _counts() -> Row:
    sizes = _each_size(_COUNTED)
    return Row(
        "counts",
        "counting, nine in ten tasks pending",
        "counts",
        _BOTH,
        (
            *(Measure(f"ready {size}", f"ready_run_count of {size:,}", "seconds") for size in sizes),
            *(Measure(f"counts {size}", f"counts by state of {size:,}", "seconds") for size in sizes),
        ),
        tuple(Target(f"{what} {size}", 0.050) for what in ("ready", "counts") for size in sizes),
        sized=_sized(_COUNTED),
        rounds=_ONCE,
        timed=False,
        large=True,
    )


def _monitor() -> Row:
    sizes = _each_size(_WATCHED)
    return Row(
        "monitor",
        "a monitor that reads every second",
        "monitor",
        (OURS,),
        (
            *(Measure(f"snapshot {size}", f"every list of {size:,}", "seconds") for size in sizes),
            *(Measure(f"short {size}", f"the counts of {size:,}", "seconds") for size in sizes),
            Measure("share", "workers' rate with it to without", "ratio", more_is_better=True),
            Measure("duty", "share of its time spent reading", "share"),
            Measure("wal", "largest log with it", "bytes"),
            Measure("wal without", "largest log without", "bytes"),
            Measure("wal limit", "the log's limit", "bytes"),
        ),
        (
            *(Target(f"snapshot {size}", 0.5) for size in sizes),
            Target("share", 0.95),
            Target("duty", 0.05),
            Target("wal", 1, peer=OURS.id, of="wal limit"),
        ),
        sized={
            "tiny": {"sizes": _WATCHED["tiny"], "seconds": 0.8, "part": 0.2},
            "quick": {"sizes": _WATCHED["quick"], "seconds": 4.0, "part": 1.0},
            "full": {"sizes": _WATCHED["full"], "seconds": 60.0, "part": 10.0},
            "large": {"sizes": _WATCHED["large"], "seconds": 600.0, "part": 60.0},
        },
        rounds=_ONCE,
        large=True,
    )


ROWS: Final = (
    _handlers(20, 8),
    _handlers(20, 32),
    _handlers(1, 8),
    _handlers(1, 32),
    _steps(8, 2.3),
    _steps(32, 3),
    Row(
        "functions-8",
        "five-step tasks/s, FULL, 8 workers: functions with a context, and plain handlers",
        "drain",
        (OURS, FUNCTIONS),
        (_RATE, _CPU),
        (Target("rate", 0.85, FUNCTIONS.id, OURS.id),),
        options={"workers": 8, "steps": 5},
        fill=0.2,
    ),
    Row(
        "async",
        "async tasks that wait a second each, all at the same time",
        "async_tasks",
        (FUNCTIONS,),
        (Measure("seconds", "from the first to the last", "seconds"),),
        (Target("seconds", 5, FUNCTIONS.id),),
        options={"wait": 1.0},
        sized={"tiny": {"tasks": 20, "wait": 0.05}, "quick": {"tasks": 1_000, "wait": 1.0}},
        rounds=_ONCE,
        timed=False,
    ),
    Row(
        "map",
        "`map` over 10,000 items against as many independent tasks, FULL, 8 workers",
        "children",
        (FUNCTIONS,),
        (
            Measure("ratio", "times as long", "ratio"),
            Measure("map", "with a parent", "seconds"),
            Measure("independent", "without one", "seconds"),
        ),
        (Target("ratio", 2, FUNCTIONS.id),),
        options={"workers": 8},
        sized={"tiny": {"tasks": 20}, "quick": {"tasks": 10_000}},
        rounds=_ONCE,
        timed=False,
    ),
    _drain("drain-full", 8, 1.0, (_times_release(3), Target("rate", 2, peer=HUEY.id))),
    _drain("drain-full", 1, 1.0, (_times_release(1.5),)),
    _drain("drain-normal", 8, 2.0, (_times_release(1.7),), "NORMAL"),
    Row(
        "busy",
        "no-op tasks/s beside one CPU-bound handler, FULL, 8 workers (dura's in 2 processes)",
        "busy",
        (OURS, RELEASE, HUEY, BARE),
        (_RATE,),
        (_times_release(20),),
        options={"workers": 8, "processes": 2},
        sized={"quick": {"seconds": 1.0}, "full": {"seconds": 4.0}},
        fill=0.75,
        rounds=_TWICE,
    ),
    Row(
        "spawn",
        "spawns/s, one by one, FULL",
        "spawn",
        (*EVERYONE, BARE),
        (_RATE,),
        (_times_release(1.2),),
    ),
    Row(
        "spawn-large",
        "spawns/s, one by one into a large store, FULL",
        "spawn",
        (*_BOTH, BARE),
        (_RATE,),
        (_times_release(1.2),),
        sized={"tiny": {"beside": 1_000}, "quick": {"beside": 100_000}, "full": {"beside": 1_000_000}},
        large=True,
    ),
    Row(
        "bulk",
        "tasks/s spawned by the thousand, FULL",
        "bulk",
        (*_BOTH, BARE),
        (_RATE, Measure("one by one", "one by one", "rate", more_is_better=True)),
        (_times_release(15, of="one by one"), Target("rate", 15, peer=OURS.id, of="one by one")),
    ),
    Row(
        "latency",
        "idle pool of 8, spawn to start",
        "latency",
        (OURS, RELEASE, HUEY, DBOS),
        (
            Measure("median", "median", "seconds"),
            Measure("p99", "99th percentile", "seconds"),
            Measure("commit", "a bare commit after such a pause", "seconds"),
        ),
        (Target("median", 0.003), Target("median", 5, peer=OURS.id, of="commit")),
        sized={"quick": {"seconds": 2.0}, "full": {"seconds": 20.0}},
        rounds=_SELDOM,
    ),
    Row(
        "latency-outside",
        "the same, spawned by another process",
        "latency",
        (OURS, RELEASE, HUEY),
        (Measure("median", "median", "seconds"), Measure("p99", "99th percentile", "seconds")),
        (Target("median", 0.060),),
        options={"outside": True},
        sized={"quick": {"seconds": 1.0}, "full": {"seconds": 10.0}},
        rounds=_SELDOM,
    ),
    Row(
        "fairness",
        "8 threads spawning",
        "fairness",
        (*EVERYONE, BARE),
        (
            Measure("luck", "most spawns of a thread to fewest", "ratio"),
            Measure("rate", "all spawns/s", "rate", more_is_better=True),
        ),
        (Target("luck", 1.5),),
        rounds=_TWICE,
    ),
    Row(
        "waiting",
        "one spawn while 8 workers drain, FULL",
        "waiting",
        (*EVERYONE, BARE),
        (Measure("worst", "worst wait", "seconds"), Measure("median", "median wait", "seconds")),
        (Target("worst", 50, peer=BARE.id),),
        fill=1.3,
        rounds=_TWICE,
    ),
    _claims("pending", "all pending"),
    _claims("sleeping", "behind far-future sleepers of a higher priority"),
    _claims("running", "beside live leases"),
    _claims("completed", "beside a history"),
    Row(
        "idle",
        "idle pool of 8",
        "idle",
        (OURS, RELEASE, HUEY),
        (
            Measure("locks", "write locks per second", "locks"),
            Measure("growth", "growth of file and log", "bytes"),
            Measure("cpu", "CPU time", "share"),
        ),
        (Target("locks", 0), Target("growth", 0), _times_release(1, "cpu")),
        sized={"tiny": {"seconds": 0.5}, "quick": {"seconds": 2.0}, "full": {"seconds": 20.0}},
        rounds=_SELDOM,
        together=True,
    ),
    Row(
        "cleanup",
        "cleanup of a history",
        "cleanup",
        (*_BOTH, BARE),
        (
            Measure("worst", "longest wait of another thread's spawn", "seconds"),
            Measure("outside", "longest wait of another process's spawn", "seconds"),
            Measure("seconds", "duration", "seconds"),
            Measure("before", "file before", "bytes"),
            Measure("after", "file after", "bytes"),
        ),
        (
            Target("worst", 100, peer=BARE.id),
            Target("outside", 100, peer=BARE.id),
            Target("after", 0.99, peer=OURS.id, of="before"),
        ),
        sized={"tiny": {"tasks": 500}, "quick": {"tasks": 10_000}, "full": {"tasks": 100_000}},
        rounds={"full": 3, "large": 3},
        timed=False,
    ),
    Row(
        "footprint",
        "a completed no-op task in the file",
        "footprint",
        EVERYONE,
        (Measure("bytes", "", "bytes"),),
        (_times_release(1.1, "bytes"),),
        sized={"tiny": {"tasks": 200}, "quick": {"tasks": 600}, "full": {"tasks": 5_000}},
        rounds=_ONCE,
        timed=False,
    ),
    Row(
        "processes",
        "4 processes of 2 workers against 1 of 8, FULL",
        "processes",
        (OURS, RELEASE, HUEY, BARE),
        (
            Measure("share", "four to one", "ratio", more_is_better=True),
            Measure("four", "four, tasks/s", "rate", more_is_better=True),
            Measure("one", "one, tasks/s", "rate", more_is_better=True),
        ),
        (_times_release(1, "four"),),
        fill=2.0,
        rounds=_TWICE,
    ),
    _counts(),
    _monitor(),
)
