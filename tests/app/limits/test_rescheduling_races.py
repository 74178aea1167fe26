"""Two threads reschedule tasks while two pools claim them. No task runs early, twice or never.

Each pool and each thread has its own engine, as a process would. The clock advances by one second only when
no run is due or running, so the times in the ledger do not depend on the machine's speed.
"""

import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import accumulate
from random import Random

import pytest

from dura import ActionRefused, Context, Dura, DurableEngine, Limit, Rate, run_workers
from dura.base.clock import to_text
from support.processes.waiting import wait_until
from support.runner.searching import usual_or_new
from support.stores.clocks import ManualClock
from support.stores.counts import Count
from support.stores.stores import Address, rows

pytestmark = [pytest.mark.search, pytest.mark.server, pytest.mark.slow]

TASKS_PER_NAME = 16
SLOTS = 2
CALLS_PER_PERIOD = 3
PERIOD_SECONDS = 2
SECONDS_WITH_MOVES = 12
MAX_SECONDS = 300
"""The time on the injected clock after which an unfinished task counts as lost."""

STEPS = {
    "plain": ["first"],
    "limited": ["first", "last"],
    "only_running": ["first", "last"],
    "rated": ["first"],
}
"""The steps of each task name. A task sleeps between its two steps."""


@dataclass(kw_only=True)
class Job:
    """A task, with the values of its spawn or of its latest accepted move."""

    name: str
    task_id: str
    due: datetime
    priority: int = 0


@dataclass
class Ledger:
    """What the tasks did, recorded outside the store."""

    calls: list[tuple[str, str, datetime]] = field(default_factory=list)
    """The task id, step and time of each call of a step."""

    slots: list[tuple[str, int]] = field(default_factory=list)
    """The task name with +1 when a task begins to need a slot, and with -1 when it no longer does."""

    def start(self, job: Job) -> datetime | None:
        return next((at for task_id, _, at in self.calls if task_id == job.task_id), None)


@pytest.mark.parametrize("seed", usual_or_new(range(3)))
def test_no_rescheduled_task_runs_early_twice_or_never(
    engine: DurableEngine, ready_store: Address, clock: ManualClock, count: Count, seed: int
) -> None:
    random, ledger, outcomes = Random(seed), Ledger(), Counter[str]()
    jobs = []
    for name, task in declare(engine, clock, ledger)[1].items():
        for _ in range(TASKS_PER_NAME):
            due = clock() + timedelta(seconds=random.randrange(SECONDS_WITH_MOVES))
            jobs.append(Job(name=name, task_id=task.options(delay=due).spawn().task_id, due=due))

    with ExitStack() as stack:
        engines = [
            stack.enter_context(closing(DurableEngine(ready_store, clock=clock, synchronous="NORMAL")))
            for _ in range(4)
        ]
        for each in engines[:2]:
            stack.enter_context(pool(declare(each, clock, ledger)[0]))
        threads = stack.enter_context(ThreadPoolExecutor(2))
        for second in range(MAX_SECONDS):
            if second < SECONDS_WITH_MOVES:
                # One thread moves each task, so the order of a task's moves is known.
                random.shuffle(jobs)
                movers = [
                    threads.submit(move, each, jobs[number::2], clock(), ledger, Random(random.random()))
                    for number, each in enumerate(engines[2:])
                ]
                for mover in movers:
                    outcomes += mover.result()
            wait_until(lambda: is_idle(engine, clock()))
            assert engine.check() == ()
            for job in jobs:
                start = ledger.start(job)
                assert start is None or start >= job.due, f"{job} ran early, at {start}"
                assert start or job.name != "plain" or job.due > clock(), f"{job} is due, but did not run"
            if engine.task_counts_by_state() == {"completed": len(jobs)}:
                break
            clock.advance(1)

    assert engine.task_counts_by_state() == {"completed": len(jobs)}
    assert sorted(call[:2] for call in ledger.calls) == sorted(
        (job.task_id, step) for job in jobs for step in STEPS[job.name]
    )
    assert sorted(rows(ready_store, "SELECT task_id, priority FROM runs")) == sorted(
        (job.task_id, job.priority) for job in jobs
    )
    for limited in ("limited", "only_running"):
        assert max(accumulate(change for name, change in ledger.slots if name == limited)) <= SLOTS, limited
    starts = sorted(ledger.start(job) for job in jobs if job.name == "rated")
    for earlier, later in zip(starts, starts[CALLS_PER_PERIOD:], strict=False):
        assert (later - earlier).total_seconds() >= PERIOD_SECONDS, starts
    for outcome, number in outcomes.items():
        count(outcome, number)


def declare(engine: DurableEngine, clock: ManualClock, ledger: Ledger):
    """Return an application on this engine, and its tasks by name."""
    app = Dura(engine.database.address, attempts=1)
    app.use(engine)

    def call(task_id: str, step: str) -> None:
        ledger.calls.append((task_id, step, clock()))

    def need_slot(name: str, change: int) -> None:
        ledger.slots.append((name, change))

    def call_in_slot(task_id: str, step: str) -> None:
        need_slot("only_running", +1)
        call(task_id, step)
        # These calls are short and seldom overlap, so also count the tasks that the store lets run.
        states = engine.task_counts_by_name_and_state()["only_running"]
        assert states.get("running", 0) + states.get("pending", 0) <= SLOTS
        need_slot("only_running", -1)

    @app.task(name="plain")
    def plain(ctx: Context) -> None:
        call(ctx.task_id, "first")  # Outside a step, so that a replay would show.

    @app.task(name="limited", limit=Limit("limited", SLOTS))
    def limited(ctx: Context) -> None:
        ctx.step("enter", need_slot, "limited", +1)
        ctx.step("first", call, ctx.task_id, "first")
        ctx.sleep("pause", 1)
        ctx.step("last", call, ctx.task_id, "last")
        ctx.step("leave", need_slot, "limited", -1)

    @app.task(name="only_running", limit=Limit("only_running", SLOTS, only_running=True))
    def only_running(ctx: Context) -> None:
        ctx.step("first", call_in_slot, ctx.task_id, "first")
        ctx.sleep("pause", 1)
        ctx.step("last", call_in_slot, ctx.task_id, "last")

    @app.task(name="rated", rate=Rate("rated", CALLS_PER_PERIOD, per=PERIOD_SECONDS))
    def rated(ctx: Context) -> None:
        call(ctx.task_id, "first")

    return app, {"plain": plain, "limited": limited, "only_running": only_running, "rated": rated}


@contextmanager
def pool(app: Dura) -> Iterator[None]:
    """Run two workers that poll often, because nothing tells them that the clock has advanced."""
    stop = threading.Event()
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(
            run_workers, app.engine, handlers=app.handlers(), worker_count=2, poll_interval=0.01,
            handle_signals=False, stop_event=stop,
        )  # fmt: skip
        try:
            yield
        finally:
            stop.set()
        running.result()


def move(
    engine: DurableEngine, jobs: list[Job], now: datetime, ledger: Ledger, random: Random
) -> Counter[str]:
    """Reschedule most of the tasks that workers are about to claim, and some others. Count the outcomes."""
    outcomes = Counter[str]()
    for job in sorted(jobs, key=lambda job: job.due != now):
        if random.random() > (0.8 if job.due == now else 0.25):
            continue
        # A move to the present is followed by a second move, which races with the claim that it causes.
        for seconds in random.choice([[None], [0], [0, None], [0, 2], [0, 1], [1], [3], [8]]):
            due = None if seconds is None else now + timedelta(seconds=seconds)
            priority = random.randint(-3, 3) if due is None or random.random() < 0.3 else None
            had_started = ledger.start(job) is not None
            try:
                engine.reschedule_task(job.task_id, delay=random.choice([due, seconds]), priority=priority)
            except ActionRefused:
                assert job.due <= now, f"{job} cannot have started, but the move was refused"
                outcomes["refused moves"] += 1
                continue
            assert due is None or not had_started, f"{job} had started, but got a new time"
            outcomes["accepted moves"] += 1
            job.due = due or job.due
            job.priority = job.priority if priority is None else priority
    return outcomes


def is_idle(engine: DurableEngine, now: datetime) -> bool:
    """Return whether no run is running or due."""
    sql = (
        "SELECT 1 FROM runs "
        "WHERE state IN ('pending', 'running') OR (state = 'sleeping' AND available_at <= ?)"
    )
    return not engine.database.read(lambda connection: connection.execute(sql, (to_text(now),)).fetchall())
