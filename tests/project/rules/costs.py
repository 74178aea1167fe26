"""`python costs.py STORE` counts what each of many single tasks and spawns costs, and prints that as JSON.

It is a program of its own, because it stops the monotonic clock, and because what other tests have imported or configured
would change the counts.
"""

import json
import os
import sqlite3
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from importlib.util import find_spec
from itertools import pairwise
from types import FrameType
from typing import Any, Final

_WARM_UP: Final = 5
_SAMPLES: Final = 40
_TASKS: Final = _WARM_UP + _SAMPLES + 1
_PATIENCE_SECONDS: Final = 120

_PERIODIC: Final = (
    "dura-workers",
    "dura-scheduler",
    "dura-upkeep",
    "dura-cleanup",
    "dura-pool-lock",
    "dura-wal",
)
"""Threads whose work depends on the time that passes, and not on the number of tasks."""

_NEIGHBOUR: Final = "neighbour"
"""The thread that runs other tasks beside the measured one. Its work is not counted."""


class Meter:
    """Notes each call of a function of dura, each statement and each commit, on the threads that start after `install`."""

    def __init__(self) -> None:
        self._events: list[str] = []
        self._marks: list[int] = []
        self.has_all = threading.Event()
        self.ignored = (*_PERIODIC, _NEIGHBOUR)
        """How the names of the threads begin whose work is not counted."""
        self._package = find_spec("dura").submodule_search_locations[0] + os.sep

    def install(self, address: str) -> None:
        threading.setprofile(self._profile)
        if address.startswith("postgresql:"):
            self._watch_server()
        else:
            self._watch_file()

    def mark(self) -> None:
        """End one sample, and begin the next."""
        self._marks.append(len(self._events))
        if len(self._marks) == _TASKS:
            self.has_all.set()

    def take(self) -> dict[str, list[int]]:
        """The counts of each sample since the last call."""
        samples = [self._events[start:end] for start, end in pairwise(self._marks[_WARM_UP:])]
        self._events, self._marks = [], []
        self.has_all.clear()
        return {kind: [each.count(kind) for each in samples] for kind in ("calls", "statements", "commits")}

    def _note(self, kind: str, count: int = 1) -> None:
        if not threading.current_thread().name.startswith(self.ignored):
            self._events += [kind] * count

    def _profile(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            code = frame.f_code
            file = code.co_filename
            if file.startswith(self._package) and code.co_name != "<genexpr>":
                self._note("calls")

    def _watch_file(self) -> None:
        original = sqlite3.connect

        def connect(*args: Any, **options: Any) -> sqlite3.Connection:
            connection, previous = original(*args, **options), ""

            def trace(sql: str) -> None:
                nonlocal previous
                # SQLite reports a change again for each trigger and cascade.
                if sql != previous or sql.lstrip().startswith("SELECT"):
                    self._note("statements")
                    self._note("commits", sql == "COMMIT")
                previous = sql

            connection.set_trace_callback(trace)
            return connection

        sqlite3.connect = connect

    def _watch_server(self) -> None:
        from dura.db.postgres.connection import ServerConnection

        original = ServerConnection._exchange

        def exchange(connection: ServerConnection, request: Any, *, commits: bool) -> Any:
            self._note("statements", 1 if isinstance(request, bytes) else len(request))
            self._note("commits", commits)
            return original(connection, request, commits=commits)

        ServerConnection._exchange = exchange


def count_costs(address: str) -> dict[str, dict[str, list[int]]]:
    """A task's sample lasts from its first line to that of the next task, in a pool that runs one at a time."""
    # With both clocks stopped, no cache expires and nothing periodic becomes due, however slow the machine is.
    now = time.monotonic()
    time.monotonic = lambda: now
    from dura import AsyncContext, Context, Dura, DurableEngine
    from dura.store.claim_state.held_claim import claim_of
    from dura.workers import worker_threads
    from dura.workers.run_handler import run_handler

    meter, supervise, moment = Meter(), worker_threads.WorkerThreads.watch, datetime(2026, 1, 1, tzinfo=UTC)

    def supervise_afterwards(*args: Any, **options: Any) -> None:
        """It polls the store and wakes idle workers, so a slow machine would have more of their claims in each sample."""
        meter.has_all.wait(_PATIENCE_SECONDS)
        supervise(*args, **options)

    worker_threads.WorkerThreads.watch = supervise_afterwards
    meter.install(address)
    app = Dura(address)
    app.use(DurableEngine(address, clock=lambda: moment, synchronous="NORMAL"))

    @app.task
    def empty(number: int) -> None:
        meter.mark()

    @app.task
    def five_steps(ctx: Context, number: int) -> None:
        meter.mark()
        for step in range(5):
            ctx.step(f"step {step}", _one)

    @app.task
    async def async_empty(number: int) -> None:
        meter.mark()

    @app.task
    async def async_five_steps(ctx: AsyncContext, number: int) -> None:
        meter.mark()
        for step in range(5):
            await ctx.step(f"step {step}", _async_one)

    @app.task
    def sleeper(ctx: Context) -> None:
        ctx.sleep("pause", 86_400)

    @app.task
    async def beside_a_sleep(ctx: AsyncContext, number: int) -> None:
        meter.mark()
        for step in range(5):
            if step == 2:
                # This blocks the loop, so that the other task's write always falls between two steps.
                assert (
                    neighbour.submit(run_handler, app.engine, sleepers.pop(), sleep).result(_PATIENCE_SECONDS)
                    is None
                )
            await ctx.step(f"step {step}", _async_one)

    def spawn_all(task: Any) -> None:
        for number in range(_TASKS):
            meter.mark()
            task.spawn(number)

    neighbour = ThreadPoolExecutor(1, _NEIGHBOUR)
    neighbour.submit(_one).result()  # Its thread must not be started by a task.
    sleep, sleepers = app.handlers()[sleeper.name], []
    for _ in range(_TASKS):
        sleeper.spawn()
        sleepers.append(
            claim_of(app.engine.database, app.engine.claim_task(worker_id="w", timeout_secs=3600))
        )

    costs = {}
    for title, task in {
        "empty task": empty,
        "five-step task": five_steps,
        "empty async task": async_empty,
        "async five-step task": async_five_steps,
        "async five-step task beside a sleep": beside_a_sleep,
    }.items():
        if task is beside_a_sleep:
            # A sleep wakes the idle worker. How often that worker then looks for work depends on the load.
            meter.ignored += ("dura-worker",)
        with ThreadPoolExecutor(1) as thread:
            thread.submit(spawn_all, task).result()
        costs.setdefault("spawn", meter.take())
        with app.workers(1, concurrency=1):
            if not meter.has_all.wait(_PATIENCE_SECONDS):
                raise TimeoutError(f"{title}: the pool has not run all of them")
        costs[title] = meter.take()
    return costs


def _one() -> int:
    return 1


async def _async_one() -> int:
    return 1


if __name__ == "__main__":
    json.dump(count_costs(sys.argv[1]), sys.stdout)
