"""Tests of durable functions, without workers and without waiting.

In `conftest.py`: `pytest_plugins = ["dura.testing"]`. Then a test that takes `dura_sandbox` has stores of its own, and a clock that it
moves itself:

    def test_an_order_is_receipted_a_day_after_its_approval(dura_sandbox):
        placed = order.spawn("o1", ["a"])
        dura_sandbox.drain()
        app.answer(placed, True)
        dura_sandbox.advance(days=1)
        assert placed.result() == "ch_o1"

Every `Dura` that the test uses keeps its tasks in a temporary folder instead of its own file.
"""

from __future__ import annotations

import asyncio
import logging
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from dura.address import is_server
from dura.app import application
from dura.app.application import Dura
from dura.current import CurrentClaim, current
from dura.engine import DurableEngine
from dura.errors import EngineError, EventTimeout
from dura.records import ClaimedTask
from dura.store.transitions import Settlement
from dura.workers.event_loop import EventLoop
from dura.workers.executor import run_handler
from dura.workers.journal import RunLog, write_journals

if TYPE_CHECKING:
    from dura.app.handler import Handler
    from dura.app.scheduler import Scheduler

R = TypeVar("R")

_MOST_RUNS: Final = 100_000
"""The most runs that one `drain` executes, in case a task spawns itself for ever."""


class Sandbox:
    """Stores in a temporary folder, with a clock that only moves on request. A context manager.

    Args:
        now: The time when the test begins; by default the morning of the first of January 2026, in UTC.
    """

    def __init__(self, now: datetime = datetime(2026, 1, 1, 9, tzinfo=UTC)) -> None:
        self.now = now
        """The present time of all stores."""
        self.run_schedules = True
        """Whether schedules spawn their tasks."""
        self._schedulers: dict[Dura, Scheduler] = {}
        self._folder = tempfile.TemporaryDirectory(prefix="dura-test-")
        self._apps: dict[str, list[Dura]] = {}
        """By their paths. Those with the same path share a store, as versions of a program do."""
        self._open = application.open_store
        self._run_log = RunLog()

    def __enter__(self) -> Self:
        application.open_store = self._open_store
        logging.getLogger().addHandler(self._run_log)
        return self

    def __exit__(self, *_: object) -> None:
        application.open_store = self._open
        logging.getLogger().removeHandler(self._run_log)
        for apps in self._apps.values():
            for app in apps:
                app.engine.close()
                app.use(None)
        self._folder.cleanup()

    def _open_store(self, app: Dura) -> DurableEngine:
        others = self._apps.setdefault(app.path, [])
        app.use(None, endings=_Endings(self, app))
        others.append(app)
        if len(others) > 1:
            return others[0].engine
        return DurableEngine(self._new_address(app), clock=lambda: self.now, synchronous="NORMAL")

    def _new_address(self, app: Dura) -> str:
        name = "store.db" if is_server(app.path) else Path(app.path).name
        return str(Path(self._folder.name, f"{list(self._apps).index(app.path)}-{name}"))

    def add(self, app: Dura) -> None:
        """Start the schedules of an application that the test has not used yet, for example by spawning a task."""
        _ = app.engine
        self._spawn_scheduled()

    def drain(self) -> int:
        """Run all tasks that are due, until none is. Returns how many runs that took.

        What a function raises is stored, as by a worker: `handle.result()` raises it as `TaskFailed`.
        """
        runs = 0
        self._spawn_scheduled()
        while any(self._run_one(apps) for apps in self._apps.values()):
            runs += 1
            if runs > _MOST_RUNS:
                raise EngineError(
                    f"there is still work after {_MOST_RUNS} runs: does a task spawn itself for ever?"
                )
        return runs

    def advance(self, duration: timedelta | None = None, /, **units: float) -> int:
        """Move the clock, and run what becomes due on the way, at its time: `advance(days=1)`. Returns how many runs that took."""
        until = self.now + (timedelta() if duration is None else duration) + timedelta(**units)
        runs = self.drain()
        # A task that waits without end is due in the year 9999. Adding that time to `now` could overflow.
        while (due := self._next_due()) is not None and due <= (until - self.now).total_seconds():
            self.now += timedelta(seconds=max(due, 0))
            runs += self.drain()
        self.now = max(self.now, until)
        return runs + self.drain()

    def _next_due(self) -> float | None:
        found = [
            due for apps in self._apps.values() if (due := apps[0].engine.seconds_until_due()) is not None
        ]
        return min(found + self._spawn_scheduled(), default=None)

    def _spawn_scheduled(self) -> list[float]:
        """Spawn the tasks of schedules that are due. Returns the seconds until each application's next due time."""
        deployed = {(path, app.name): app for path, apps in self._apps.items() for app in apps}
        found = []
        for app in deployed.values():
            if app.schedules and self.run_schedules:
                from dura.app.scheduler import Scheduler

                if app not in self._schedulers or self._schedulers[app].definitions != app.schedules:
                    self._schedulers[app] = Scheduler(app.engine, app.name, app.schedules)
                while (left := self._schedulers[app].spawn_due()) is not None and left <= 0:
                    pass  # Missed times come in batches.
                if left is not None:
                    found.append(left)
        return found

    def _run_one(self, apps: list[Dura]) -> bool:
        engine = apps[0].engine
        task = engine.claim_task(worker_id="test")
        if task is None:
            return False
        # The latest version of a program is the one that is deployed.
        handler = next((app.handlers()[task.name] for app in reversed(apps) if task.name in app.tasks), None)
        if handler is None:
            engine.defer_run(run_id=task.run_id, claim_token=task.claim_token)
            return True
        settlement = _execute(engine, handler, task)
        if settlement is not None:
            engine.settle(settlement)
        write_journals(engine)
        return True


def _execute(engine: DurableEngine, handler: Handler, task: ClaimedTask) -> Settlement | None:
    run = getattr(handler, "run", None)
    if run is None:
        return run_handler(engine, handler, task)

    async def call(function: Callable[..., R], *args: Any) -> R:
        return function(*args)

    outcome: Future[Settlement | None] = Future()

    def work() -> None:
        try:
            current.set(claim := CurrentClaim(engine, task))
            with asyncio.Runner(loop_factory=EventLoop) as runner:
                outcome.set_result(runner.run(run(engine, claim, call)))
        except BaseException as error:  # noqa: BLE001 - it is raised in the test
            outcome.set_exception(error)
        finally:
            engine.close()

    # On a thread of its own, since the test may have an event loop itself.
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    return outcome.result()


class _Endings:
    """Runs what is due instead of waiting for workers."""

    def __init__(self, sandbox: Sandbox, app: Dura) -> None:
        self._sandbox = sandbox
        self._app = app

    def future(self, task_id: str) -> Future[None]:
        """A future that is done if the task has ended, and fails if it needs more time."""
        self._sandbox.drain()
        future: Future[None] = Future()
        task = self._app.engine.get_task(task_id)
        if task.state in ("completed", "failed", "cancelled"):
            future.set_result(None)
        else:
            future.set_exception(
                EventTimeout(
                    f"task {task_id} has not ended, it is {task.state}. Move the clock with advance(), answer its question, or "
                    "emit the event that it waits for."
                )
            )
        return future


try:
    import pytest
except ImportError:  # `Sandbox` works without pytest.
    pass
else:

    @pytest.fixture
    def dura_sandbox() -> Iterator[Sandbox]:
        """Stores for one test, and a clock that the test moves."""
        with Sandbox() as sandbox:
            yield sandbox
