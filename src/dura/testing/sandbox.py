"""Runs the tasks of a sandbox, and moves its clock."""

from __future__ import annotations

import asyncio
import logging
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from contextvars import copy_context
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final, ParamSpec, Self, TypeVar

from dura.address import is_server, without_password
from dura.app.application import Dura
from dura.app.declaring import providers
from dura.app.handle import Handle
from dura.app.running.run_end import watching_failures
from dura.app.task import Task, as_task
from dura.current import CurrentClaim, current, new_thread
from dura.engine import DurableEngine
from dura.errors import EngineError
from dura.states import TERMINAL
from dura.store.core.settlement import Settlement
from dura.testing.immediate import watch_commits
from dura.testing.live_failures import LiveFailures
from dura.testing.provider import TemporaryStores
from dura.testing.replay_check import ReplayCheck
from dura.text.durations import Duration, in_seconds
from dura.workers import django_connections
from dura.workers.aio.spare_loop import SpareLoop, run_without_pool, shared_loop
from dura.workers.aio.store_calls import call_at_once
from dura.workers.executor import run_handler, settle
from dura.workers.journal import RunLog, write_journals
from dura.workers.maintenance.deadline_watch import end_late_tasks, seconds_to_deadline

P = ParamSpec("P")
R = TypeVar("R")

_MOST_RUNS: Final = 100_000
"""The most runs that one `drain` executes, in case a task spawns itself for ever."""

_MOST_MOVES: Final = 500
"""How often `check_replay` moves the clock, in case a task polls or restarts for ever."""

_NEVER_SECONDS: Final = 1000 * 365 * 86_400.0

_CLOSE_SECONDS: Final = 5.0


class BaseSandbox:
    """Everything that a `Sandbox` does. That class has the description."""

    def __init__(
        self, now: datetime = datetime(2026, 1, 1, 9, tzinfo=UTC), *, immediate: bool = False
    ) -> None:
        self.immediate = immediate
        self.now = now
        self.run_schedules = True
        self._folder = tempfile.TemporaryDirectory(prefix="dura-test-")
        self._apps: dict[str, list[Dura]] = {}
        """By their paths. Those with the same path share a store, as versions of a program do."""
        self._engines: dict[str, DurableEngine] = {}
        self._stack = ExitStack()
        self._run_log = RunLog()
        self._failures = LiveFailures()
        self._loop = SpareLoop()
        self._checks: dict[str, ReplayCheck] | None = None
        """By run, once `check_replay` was called. A task that fails or restarts gets a new run, and may then go another way."""

    def __enter__(self) -> Self:
        self._stack.callback(self._remove_folder)
        provider = TemporaryStores(self, self._failures, self._stack)
        self._stack.enter_context(providers.for_process(provider))
        watch_commits(self._stack)
        self._stack.enter_context(django_connections.exempting_this_thread())
        # An open connection would keep Django from dropping its test database.
        self._stack.callback(django_connections.close_for_async, _CLOSE_SECONDS)
        logging.getLogger().addHandler(self._run_log)
        self._stack.callback(logging.getLogger().removeHandler, self._run_log)
        return self

    def __exit__(self, *_: object) -> None:
        with self._stack:
            if self._loop.has_hooks:  # They close first, since they may use a store.
                _on_thread(list(self._engines.values()), self._loop.close)

    def _remove_folder(self) -> None:
        # Windows cannot remove a file to which the test still has a connection of its own.
        with suppress(PermissionError):
            self._folder.cleanup()

    def _open_store(self, app: Dura) -> DurableEngine:
        others = self._apps.setdefault(app.path, [])
        if app not in others:
            others.append(app)
        if app.path not in self._engines:
            engine = DurableEngine(self._new_address(app), clock=lambda: self.now, synchronous="NORMAL")
            self._engines[app.path] = engine
            self._stack.callback(_close, engine)
        return self._engines[app.path]

    def _new_address(self, app: Dura) -> str:
        name = "store.db" if is_server(shown := without_password(app.path)) else Path(shown).name
        return str(Path(self._folder.name, f"{list(self._apps).index(app.path)}-{name}"))

    def add(self, app: Dura) -> None:
        """Start the schedules of an application that the test has not used yet.

        A second `Dura` on the same path shares the store, and stands for a new version of the program.
        """
        _ = app.engine
        self._spawn_scheduled()

    def drain(self) -> int:
        """Run tasks until none is due, without moving the clock.

        An exception of a task is stored, as a worker would store it, and only `handle.result()` raises it.

        The clock stands still while a step is executing. If a step hangs, this call therefore waits until the
        step returns, or, in an async task, until a timeout ends it. The task's deadline does not end it, so
        test such deadlines with real workers.

        Returns:
            How many times the call has taken up a task, so each replay counts too.

        Raises:
            EngineError: There is still work after 100,000 runs, as when a task spawns itself for ever.
        """
        runs = 0
        with providers.postponing():
            self._spawn_scheduled()
            self._loop.left_runs.wake()
            while any(self._run_one(apps) for apps in list(self._apps.values())):
                runs += 1
                if runs > _MOST_RUNS:
                    raise EngineError(
                        f"there is still work after {_MOST_RUNS} runs: does a task spawn itself for ever?"
                    )
        return runs

    def _drain_unasked(self) -> int:
        """Drain in immediate mode, unless an open transaction of dura holds the write lock."""
        engines = list(self._engines.values())
        if any(each.database.in_transaction() for each in engines):
            return 0
        # Ordinary tasks can neither use Django's ORM nor start an event loop on a thread that has one.
        return _on_thread(engines, self.drain) if _has_event_loop() else self.drain()

    def advance(self, duration: Duration | None = None, /, **units: float) -> int:
        """Move the clock forward, and run each task that becomes due on the way, at its due time.

        Args:
            duration: A number of seconds, a `timedelta`, or text such as `"15m"`.
            **units: The keywords of a `timedelta`, as in `advance(days=1)`.

        Returns:
            How many times the call has taken up a task, as for `drain`.
        """
        if not isinstance(duration, timedelta):
            duration = timedelta(seconds=in_seconds(duration or 0))
        until = self.now + duration + timedelta(**units)
        runs = self.drain()
        # A task that waits without end is due in the year 9999. Adding that time to `now` could overflow.
        while (due := self._next_due()) is not None and due <= (until - self.now).total_seconds():
            self.now += timedelta(seconds=max(due, 0))
            runs += self.drain()
        self.now = max(self.now, until)
        return runs + self.drain()

    def check_replay(self, task: Task[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Spawn `task`, interrupt it after every step, and check that its replays go the same way.

        The call moves the clock, at most 500 times, until the task ends, asks a question, or waits without a
        timeout. The check then stays on for all tasks with a context, so you can answer the question and
        continue with `drain` or `advance`.

        The check finds these mistakes:

        - A replay makes other calls, passes other arguments, or returns something else.
        - The function reads the wall clock between steps, itself or through a library's function such as
          Django's `timezone.now()`. What `logging` and other libraries read for themselves does not count.
        - A step changes a list or another object that the task's function has made, assigns to one of the
          function's variables with `nonlocal`, or sets a context variable. The message names the step and the
          variable. A step may change objects that outlive the function, such as a global variable or a fake
          client of your test. It may also fill an empty attribute that the code tests before it assigns it,
          as a client does that logs in at its first use.

        It misses these mistakes:

        - Mistakes in branches that your test does not take.
        - Changes inside the objects of libraries, and context variables that a library sets.
        - Code that depends on the order of a set. All replays of the check happen in one process, where a set
          keeps its order.

        Args:
            task: The task to check.
            *args: The task's arguments.
            **kwargs: The task's keyword arguments.

        Returns:
            The task's handle.

        Raises:
            ReplayDiverged: The check has found a mistake. The error names the file and the line.
        """
        task = as_task(task, "check_replay")
        self._checks = self._checks or {}
        handle, engine = task.spawn(*args, **kwargs), task.definition.app.engine
        self.drain()
        for _ in range(_MOST_MOVES):
            due = engine.seconds_until_due()
            if due is None or due > _NEVER_SECONDS or handle.status() in TERMINAL or engine.open_questions():
                break
            self.advance(seconds=max(due, 0))
        return handle

    def _next_due(self) -> float | None:
        found = [
            due for apps in self._apps.values() if (due := apps[0].engine.seconds_until_due()) is not None
        ]
        found += [left for each in self._engines.values() if (left := seconds_to_deadline(each)) is not None]
        return min(found + self._spawn_scheduled(), default=None)

    def _spawn_scheduled(self) -> list[float]:
        """Spawn the tasks of schedules that are due. Returns the seconds until each application's next due time."""
        if not self.run_schedules:
            return []
        deployed = {(path, app.name): app for path, apps in self._apps.items() for app in apps}.values()
        return [left for app in deployed if (left := app._upkeep_now()) is not None]  # noqa: SLF001

    def _run_one(self, apps: list[Dura]) -> bool:
        engine = apps[0].engine
        task = engine.claim_task(worker_id="test")
        if task is None and seconds_to_deadline(engine) is not None:
            for each in apps:
                each.register_rules()  # A task that misses its deadline here causes a notice too.
        handlers = {} if task else {name: one for each in apps for name, one in each.handlers().items()}
        while task is None and end_late_tasks(engine, engine.database.now(), handlers):
            task = engine.claim_task(worker_id="test")
        if task is None:
            return False
        # The latest version of a program is the one that is deployed.
        app = next((app for app in reversed(apps) if task.name in app.tasks), None)
        if app is None:
            engine.defer_run(run_id=task.run_id, claim_token=task.claim_token)
            return True
        app.register_rules()
        handler = app.handlers()[task.name]
        definition, claim = handler.definition, CurrentClaim(engine, task)
        execute = partial(_run_async if definition.is_async else run_handler, claim, handler)
        if self._checks is not None and definition.takes_context and not claim.notes.ending:
            claim.pool = claim.policy = check = self._checks.setdefault(task.run_id, ReplayCheck())
            execute = partial(check.watch, task, definition, execute)
        execute = partial(self._in_sandbox, claim, execute)
        # On a thread of its own, since the test may have an event loop itself.
        settle(claim, _on_thread([engine], execute) if definition.is_async else execute())
        write_journals(engine)
        return True

    def _in_sandbox(self, claim: CurrentClaim, execute: Callable[[], R]) -> R:
        before, loop = watching_failures.set(self._failures.watcher(claim)), shared_loop.set(self._loop)
        try:
            return execute()
        finally:
            shared_loop.reset(loop)
            watching_failures.reset(before)


def _close(engine: DurableEngine) -> None:
    """Close a store, after the threads that still have it open have ended."""
    for wait in engine.database.at_pool_end:
        wait()
    engine.close()


def _run_async(claim: CurrentClaim, handler: Any) -> Settlement | None:
    async def run() -> Any:
        django_connections.renew_for_async()
        return await handler.run(claim.engine, claim, call_at_once)

    current.set(claim)
    settlement: Settlement | None = run_without_pool(run())
    return settlement


def _on_thread(engines: list[DurableEngine], execute: Callable[[], R]) -> R:
    outcome: Future[R] = Future()

    def work() -> None:
        try:
            outcome.set_result(execute())
        except BaseException as error:  # noqa: BLE001 - it is raised in the test
            outcome.set_exception(error)
        finally:
            for engine in engines:
                engine.close()
            django_connections.close()

    def start_and_join(target: Callable[[], None]) -> None:
        thread = new_thread("dura-sandbox", target)
        thread.start()
        thread.join()

    async def work_in_context() -> None:
        await asyncio.to_thread(start_and_join, partial(copy_context().run, work))

    if django_connections.in_atomic_block() and not _has_event_loop():
        # The async ORM then queries on this thread, whose connection alone sees the rows of a `TestCase`.
        sys.modules["asgiref.sync"].async_to_sync(work_in_context)()
    else:
        start_and_join(work)
    return outcome.result()


def _has_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
