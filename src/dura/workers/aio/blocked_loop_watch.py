"""Notices from another thread that an event loop is blocked, and finds out by which code of which task."""

import asyncio
import json
import math
import traceback
from collections.abc import Callable, Collection
from time import monotonic
from typing import Final

from dura.base.clock import add_seconds
from dura.base.log import Stack, logger_of
from dura.db.backend import Backend
from dura.store.claim_state.held_claim import Claim, current
from dura.workers.background.read_stack import frames_of, next_stack_age, stack_of

logger = logger_of("dura.workers")

_BLOCKED_SECONDS: Final = 1.0
"""How long the loop may be blocked before that is logged and stored."""

_MIN_ANSWER_SECONDS: Final = 0.15
"""Minimum real seconds that the loop must be unresponsive before it is stored as blocked.

This prevents a false report when a test's clock jumps forward.
"""

_RUNS_CALLBACK: Final = getattr(getattr(asyncio.Handle, "_run", None), "__code__", None)
"""The code of asyncio's private `Handle._run`, used to find the running callback in the loop's stack.

It is None if asyncio lacks that method. The report of a blocked loop then cannot name the task.
"""


class LoopWatch:
    """Detects a blocked event loop by scheduling a callback, a "ping", and timing how long it takes to run.

    `packages` are the application's packages, which are passed to `stack_of`.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, thread: int, database: Backend, packages: Collection[str]
    ) -> None:
        self._loop, self._thread, self._database, self._packages = loop, thread, database, packages
        self._pinged = self._answered = 0.0
        self._reported = False
        self._ran_at = database.stopwatch()
        self._blocked: tuple[float, str] | None = None
        """When the loop became blocked, both as a stopwatch reading and as a store timestamp."""
        self._stored, self._stack_age = "", 0.0

    def note_running(self) -> float:
        """Record that the loop is responsive or idle right now, and return the engine's stopwatch time."""
        self._ran_at = self._database.stopwatch()
        return self._ran_at

    def check(self, runs: int) -> None:
        """Test whether the event loop responds, by scheduling a callback on it.

        If the previous test's callback is overdue, log a warning instead, once. `runs` is the number of runs
        on the loop. A loop without runs is not tested.
        """
        now = monotonic()
        if self._answered >= self._pinged:
            if runs:
                self._pinged, self._reported = now, False
                self._loop.call_soon_threadsafe(self._answer)
            else:
                self.note_running()
        elif now - self._pinged > _BLOCKED_SECONDS and not self._reported:
            self._reported = True
            frames = frames_of(self._thread)
            where = "".join(traceback.format_stack(frames[-1])[-3:]) if frames else "unknown"
            logger.warning(
                "the event loop that runs %d async tasks has been blocked for %.0f s. Replace the blocking "
                "call with an async one, or pass it to `ctx.step`, which runs it on a thread. The loop is "
                "blocked at:%s",
                *(runs, now - self._pinged, Stack(where)),
            )

    def blocker(self) -> object | None:
        """Return a token that identifies the call blocking the event loop, or None if the loop is not blocked.

        Compare two tokens to tell one long call from many short ones: the token changes when another task
        takes over the loop. Any thread may call this method.
        """
        if self._answered >= self._pinged or monotonic() - self._pinged < _BLOCKED_SECONDS:
            return None
        return self._pinged, self._ran_at, self._blocking_task()

    def blockage(self) -> str | None:
        """Return JSON that says since when the loop is blocked, by which task and where, or None if it runs."""
        ran_at, silent = self._ran_at, monotonic() - self._pinged
        age = self._database.stopwatch() - ran_at
        if (
            self._answered >= self._pinged
            or silent < _MIN_ANSWER_SECONDS
            or max(age, silent) < _BLOCKED_SECONDS
        ):
            return None
        if self._blocked is None or self._blocked[0] != ran_at:
            self._blocked, self._stack_age = (ran_at, add_seconds(self._database.now(), -age)), -math.inf
        if age >= self._stack_age:
            stack, self._stack_age = stack_of(self._thread, None, self._packages), next_stack_age(age)
            self._stored = json.dumps(
                {"since": self._blocked[1], "task": self._blocking_task(), "stack": stack}
            )
        return self._stored

    def _answer(self) -> None:
        self.note_running()
        self._answered = monotonic()

    def _blocking_task(self) -> str | None:
        """Return the id of the dura task whose callback the loop is running, or None if that is unknown.

        Callbacks of the asyncio tasks that a task's function has created count as that task's.
        """
        for frame in frames_of(self._thread):
            # uvloop runs callbacks without a Python frame, so look for dura's own wrapper.
            if frame.f_code is call_for.__code__:
                return str(frame.f_locals["claim"].task.task_id)
            if frame.f_code is _RUNS_CALLBACK:
                context = getattr(frame.f_locals.get("self"), "_context", None)
                claim = None if context is None else context.get(current)
                return None if claim is None else str(claim.task.task_id)
        return None


def call_for(claim: Claim, callback: Callable[..., object], *args: object) -> None:
    """Call a task's callback on the application's event loop.

    `claim` is passed only so that `LoopWatch` can find it in the stack, and name the task that blocks the
    loop.

    A `SystemExit` is logged instead of stopping the application's loop. Code that awaits the exiting asyncio
    task still gets the exception.
    """
    try:
        callback(*args)
    except SystemExit:
        logger.exception(
            "%s: task %s raised SystemExit; the event loop keeps running", claim.task.name, claim.task.task_id
        )
