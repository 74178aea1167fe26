"""The scheduler: spawns the tasks of an application's schedules. Every pool of such an application has one; there is no leader.

A pool registers its schedules when it starts, and goes by the stored rows from then on. So during a rolling deploy, old pools follow
what the newest one has registered. A pool only serves the names that its own code has, so a forgotten row spawns nothing.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Final

from dura.clock import from_text
from dura.engine import DurableEngine
from dura.errors import EngineError, StoreBusy
from dura.log import logger_of
from dura.store.operations import schedules
from dura.timing import Cron, next_times
from dura.workers.journal import RunLog
from dura.workers.takeover import PATIENCE
from dura.zones import zone_of

logger = logger_of("dura.app")
_start_logger = logger_of("dura.scheduler")

_LONGEST_WAIT: Final = 1.0
"""Seconds until it notices that the clock was set, or that a schedule was resumed or changed."""

_SHORTEST_WAIT: Final = 0.01
"""Seconds between two batches of missed times, in which other processes can write."""

_END_SECONDS: Final = 2.0


class Scheduler:
    """Registers the schedules of an application when it is made, and spawns their tasks."""

    def __init__(
        self, engine: DurableEngine, app: str, definitions: Mapping[str, schedules.Definition]
    ) -> None:
        self.definitions = dict(definitions)
        self._engine = engine
        self._problems: dict[str, str] = {}
        """What was logged last, by schedule."""
        self._registered, self._registered_at = engine.database.write(
            lambda tx: (schedules.register(tx, app, self.definitions), from_text(tx.now))
        )

    def run_beside(self, pool: Callable[[], None]) -> None:
        """Run a pool, and the scheduler on a thread until the pool ends."""
        level = _visible_level()
        for name, schedule in self._registered.items():
            _start_logger.log(level, "schedule %r: %s", name, _announcement(schedule, self._registered_at))
        stop = threading.Event()
        thread = threading.Thread(target=self._work, args=(stop,), name="dura-scheduler", daemon=True)
        try:
            thread.start()
            pool()
        finally:
            stop.set()
            if thread.is_alive():
                thread.join(_END_SECONDS)

    def spawn_due(self) -> float | None:
        """Spawn what is due; if nothing is, it only reads. Returns the seconds until the next due time, if there is one."""
        times = []
        for name in self.definitions:
            try:
                due = self._next_at(name)
                if due is not None and due <= self._engine.now():
                    self._engine.database.write(partial(schedules.spawn_due, name=name), patience=PATIENCE)
                    due = self._next_at(name)
            except StoreBusy:
                return _SHORTEST_WAIT
            except EngineError as error:
                if self._problems.get(name) != str(error):
                    self._problems[name] = str(error)
                    logger.warning("schedule %r spawns no tasks: %s", name, error)
            else:
                self._problems.pop(name, None)
                if due is not None:
                    times.append(due)
        return (min(times) - self._engine.now()).total_seconds() if times else None

    def _work(self, stop: threading.Event) -> None:
        try:
            while not stop.is_set():
                left = None
                # Also the time comes from a server, which may be down.
                with suppress(StoreBusy), self._engine.database.reconnecting_until(stop.is_set):
                    left = self.spawn_due()
                stop.wait(_LONGEST_WAIT if left is None else min(max(left, _SHORTEST_WAIT), _LONGEST_WAIT))
        finally:
            self._engine.close()

    def _next_at(self, name: str) -> datetime | None:
        """When a schedule is due; None while it is paused."""
        schedule = self._engine.database.read(partial(schedules.read, name=name))
        if schedule is None:
            raise EngineError(
                "an operator or another version of the application has removed it, or it cannot be read. If it should run, "
                "restart this worker."
            )
        return None if schedule.paused else schedule.next_at


def _visible_level() -> int:
    """The level for the schedules at the start. They are shown unless the application sets a level for dura's loggers.

    A misread expression looks like any other until it is put into words, and most programs never switch INFO on.
    """
    own, package = _start_logger.logger, logging.getLogger("dura")
    if not own.level and not package.level:
        own.setLevel(logging.INFO)
    handlers = (*own.handlers, *package.handlers, *logging.getLogger().handlers)
    # As long as the application has no handler, only warnings are printed.
    unseen = own.isEnabledFor(logging.INFO) and all(isinstance(handler, RunLog) for handler in handlers)
    return logging.WARNING if unseen else logging.INFO


def _announcement(schedule: schedules.Schedule, now: datetime) -> str:
    """A schedule in words, with its next due times in its own zone."""
    timing = schedule.timing
    text, tz = timing.description, "UTC"
    if isinstance(timing, Cron):
        six = ", whose first field is the second," if len(timing.expression.split()) == 6 else ""
        text, tz = f"{timing.expression!r}{six} is due {text}", timing.tz
    if schedule.paused:
        return f"{text}; paused"
    times = (time.astimezone(zone_of(tz)) for time in next_times(timing, schedule.next_at, now))
    overdue = "overdue since" if schedule.next_at <= now else "next at"
    first, *later = (time.isoformat(" ", "seconds") for time in times)
    return f"{text}; {overdue} {first}, then {' and '.join(later)}"
