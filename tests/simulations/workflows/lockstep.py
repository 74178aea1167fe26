"""Runs a batch of programs on a real pool, so that they do the same each time.

The clock stands still while anything can happen. Once all tasks wait, the batch notes what dura says about
them, and moves the clock. A stay lasts until the wait ends, so that it can be seen.
"""

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any, Final

import pytest

from dura import Monitor
from dura.app import start_pools
from dura.app.execution.aio.call_runner import Work
from dura.app.execution.waits.waits import Waits
from dura.base.wait_traits import FOR_TASKS, sql_list
from dura.db.transaction import Transaction
from dura.records import Want
from dura.store.scheduling.schedule_overlap import working_task
from dura.workers import worker
from dura.workers.background.burst import Burst
from simulations.workflows.driver import Batch
from simulations.workflows.generator import generate
from simulations.workflows.interpreter import Interpreter
from simulations.workflows.ledger import Entry
from support.processes.waiting import wait_until
from support.stores.pools import lose_all_workers, supposing

_ROUND_SECONDS: Final = 30
"""Longer than any pause before a retry, whose jitter thus changes nothing."""

_MAX_ROUNDS: Final = 60

_WORKERS: Final = 8

_RACES: Final = [
    ("hangs",), ("run.cancel",), ("run.main()",), ("mixed",), ("[0].send(",), ("[0].asend(",),
    ("receive", "def branch"), ("on_failure", "def branch"), ("on_failure", "run.task("), ("on_failure", "spawns="),
]  # fmt: skip
"""A program depends on the timing of threads if its source has all texts of one of these tuples."""

_WAIT: Final = re.compile(r"'(event|sleep|receive)\d")

_EFFECTS: Final = ("call", "return", "raise", "row", "ended", "end")

_STAYING_PARENTS: Final = f"""
    SELECT 1 FROM waits JOIN runs USING (run_id) WHERE state = 'running' AND kind IN {sql_list(FOR_TASKS)}
"""

_ID: Final = re.compile(r"[0-9a-f]{32}")


def programs_from(seed: int) -> Iterator[tuple[str, str]]:
    """Yield the name and the source of programs that wait and have no races, async and ordinary in turn."""
    is_async = True
    for each in count(seed):
        source = generate(each, without=("races", "timers", "retries", "rates", "bursts", "shuffles"))
        has_race = any(all(text in source for text in texts) for texts in _RACES)
        if _WAIT.search(source) and source.startswith("async") == is_async and not has_race:
            is_async = not is_async
            yield f"{each}.0", source


def effects_in(ledger: list[Entry]) -> Counter[str]:
    """Return what a program has done, and at which time."""
    found = Counter[str]()
    for entry in ledger:
        if entry.kind in _EFFECTS:
            found[_ID.sub("ID", f"{entry.at}: {entry.job} {entry.kind} {entry.name} {entry.value}")] += 1
        elif entry.kind == "stream":
            found.update(f"{entry.job} has published {item}" for item in entry.value)
    return found


class StillInterpreter(Interpreter):
    """An application whose clock only the batch moves."""

    now = 0.0

    def seconds(self) -> float:
        return self.now


class Lockstep(Batch):
    """A batch that kills no worker, and runs its pool in this process."""

    def __init__(
        self, interpreter: StillInterpreter, programs: Mapping[str, str], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        super().__init__(interpreter, programs)
        self.views = Counter[str]()
        """What the schedules, the blame, `--burst` and the monitor have said whenever all tasks waited."""
        self._clock = interpreter
        self._unmoved: set[str] = set()
        """The runs that stay, and have found no reason to continue since this set was created."""
        self._parks_parents = False
        self._watch_stays(monkeypatch)

    def _watch_stays(self, monkeypatch: pytest.MonkeyPatch) -> None:
        is_stay_over, rest = Waits._is_stay_over, Work.rest

        def ordinary(waits: Waits, left: list[Any], due_at: str) -> bool:
            unmoved = self._unmoved
            if is_stay_over(waits, left, due_at) or (self._parks_parents and left[0].kind in FOR_TASKS):
                return True
            unmoved.add(waits._claim.task.run_id)
            return False

        async def awaiting(work: Work, replay_seconds: float, *, is_cut: bool) -> float:
            unmoved = self._unmoved
            if self._parks_parents and any(each.wait.kind in FOR_TASKS for each in work.waiting.values()):
                work._stays_until = -1.0
            if (pause := await rest(work, replay_seconds, is_cut=is_cut)) > 0 and work.seconds_to_retry() > 0:
                unmoved.add(work._run.claim.task.run_id)
            return pause

        monkeypatch.setattr(Waits, "_is_stay_over", ordinary)
        monkeypatch.setattr(Work, "rest", awaiting)

    def _disturb(self) -> None:
        pool = start_pools.in_background(self._app, _WORKERS, 60, concurrency=100, claim_timeout_secs=1e6)
        with pool, Monitor(self._interpreter.store, clock=self._interpreter.clock) as monitor:
            for number in range(_MAX_ROUNDS):
                self._settle()
                self._note_views(monitor)
                self._cancel(dict.fromkeys(self._programs, number * 500))
                while self._settle() != self._act():
                    pass
                if not self._note_ends():
                    return
                self._note_views(monitor)
                self._clock.now += _ROUND_SECONDS

    def _act(self) -> object:
        """Emit, answer and send what is due, on new threads as in a web server. Then do as `_settle`."""
        for act in (self._end_waits, self._send_messages):
            with ThreadPoolExecutor(1) as thread:
                thread.submit(act).result()
        return self._settle()

    def _settle(self) -> object:
        """Wait until all tasks wait or have ended. Return a value that changes with their progress."""
        database, before = self._app.engine.database, None

        def is_still() -> bool:
            nonlocal before
            unmoved = self._unmoved.copy()
            runs = self._interpreter.select(
                "SELECT run_id, state, claim_token, available_at, (SELECT count(*) FROM checkpoints) AS outcomes, "
                "(SELECT count(*) FROM events) + (SELECT count(*) FROM dura_messages) AS inputs, "
                "(SELECT count(*) FROM waits) AS waits FROM runs ORDER BY run_id"
            )
            if runs != before:
                before, self._unmoved, unmoved = runs, set(), set()
            for signal in database.work_signals:
                signal.notify_all()  # Idle workers wait by the machine's clock.
            return not any(
                run["state"] == "pending"
                or (run["state"] == "running" and run["run_id"] not in unmoved)
                or (run["state"] == "sleeping" and run["available_at"] <= database.now())
                for run in runs
            )

        wait_until(is_still)
        return before

    def _note_views(self, monitor: Monitor) -> None:
        engine, select = self._app.engine, self._interpreter.select
        tasks = select("SELECT task_id, params FROM tasks WHERE terminal_at IS NULL")
        jobs = {task["task_id"]: json.loads(task["params"])["job"] for task in tasks}
        self.tried["stays seen"] += len(select("SELECT 1 FROM runs WHERE state = 'running'"))
        views = [f"a crash counts for {jobs[each]}" for each in supposing(engine, lose_all_workers)]
        # A parent that stays counts as working, and shows as running, until that stay ends.
        self._parks_parents = True
        wait_until(lambda: not select(_STAYING_PARENTS))
        self._parks_parents = False
        self._settle()
        views += [f"{job} holds its schedule" for job in supposing(engine, lambda tx: _holding(tx, jobs))]
        pool_state = next(each for each in worker._working.copy().values() if each.engine is engine)
        wait_until(lambda: pool_state.pids)
        views.append(f"--burst has work: {Burst(pool_state, lambda: None)._has_work(set())}")
        snapshot = monitor.snapshot(Want(awaited=1000, complete=True))
        views += [f"{each.waiter_count} wait for {each.event_name}" for each in snapshot.awaited]
        for task_id, job in jobs.items():
            if (detail := monitor.snapshot(Want(task_id=task_id, complete=True)).task) is not None:
                views += sorted({f"{job} waits at {each.step_name}" for each in detail.waits if each.waiting})
                views.append(f"{job} is not finished for the cause {detail.why[0].cause}")
        self.views.update(_ID.sub("ID", f"{self._clock.now}: {view}") for view in views)


def _holding(tx: Transaction, jobs: Mapping[str, str]) -> list[str]:
    """Return the jobs that would hold up a schedule if it had spawned them."""
    tx.execute("UPDATE tasks SET schedule = task_id WHERE terminal_at IS NULL")
    return [job for task_id, job in jobs.items() if working_task(tx.connection, task_id, tx.now)]
