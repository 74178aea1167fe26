"""Tells the monitor what the running tasks of a pool are doing, when they take long.

A step only records its start in memory. The pool's main thread checks once a second, and passes any change to
the run's journal, which writes it to `runs.activity`. So a quick step costs no write, and one that hangs costs two.

A "stale" thread still executes a run whose claim it has lost. The run's row belongs to the next holder by then,
so such a thread is reported with its pool.
"""

import json
from collections.abc import Collection
from dataclasses import field
from functools import partial
from typing import Any, Final

from dura.base.clock import add_seconds
from dura.base.log import Once, logger_of
from dura.base.runtime.lazy_dataclass import dataclass
from dura.db.backend import PATIENCE
from dura.store.claim_state.held_claim import Claim
from dura.store.claim_state.running_handler import ExecutingStep
from dura.store.claims.crash_blame import stack_requests
from dura.store.claims.pool_registry import StaleThread, ended_claims, report_stale
from dura.workers.background.progress_and_log_buffer import note_activity
from dura.workers.background.read_stack import STACK_SECONDS, next_stack_age, sleep_of, stack_of
from dura.workers.pool_state import PoolState

logger = logger_of("dura")

_SLOW_SECONDS: Final = 1.0
"""Seconds after which a running step is stored as slow.

An engine checkpoint is stored only after `STACK_SECONDS`, together with its stack.
"""

_LOGGED_SECONDS: Final = 15.0
"""How often a slow step that logs has the time of its last line stored. The monitor takes that as a sign of life."""

_MAX_STEPS: Final = 20

_MAX_STACKS: Final = 5
"""Maximum number of steps per run whose stacks are stored. The oldest steps come first."""

_MAX_WRITTEN_CHARS: Final = 200_000
"""Maximum characters that one call of `turn` adds to the store.

The oldest steps come first, and the others wait for later calls.
"""

_MIN_CHARS_PER_RUN: Final = 400
"""Minimum characters that each run counts for against `_MAX_WRITTEN_CHARS`, which limits the rows written."""

_MAX_STOPPING_SECONDS: Final = 20.0

type _Key = tuple[float, str]
"""Identifies a running step: its start by the engine's stopwatch, and its name (empty for code between steps)."""


@dataclass(slots=True)
class _Step:
    stored: dict[str, Any]
    stack_age: float = STACK_SECONDS
    """The step's age, in seconds, at which its stack is read next."""
    logged_age: float = 0.0
    """The step's age, in seconds, when the time of its last log line was last stored."""


@dataclass(slots=True)
class _Run:
    """What is known of a run that was executing at a turn."""

    steps: dict[_Key, _Step] = field(default_factory=dict)
    text: str = ""
    """The JSON of `steps` that was last given to the journal."""
    answered: str | None = None
    """The time of the latest request for this run's stack that has been answered."""
    stopped_at: float | None = None
    """Since when the function has been told to stop, by the engine's stopwatch."""


class Activity:
    """Watches the running handlers of one pool."""

    def __init__(self, pool_state: PoolState) -> None:
        self._pool_state, self._database = pool_state, pool_state.engine.database
        self._runs: dict[Claim, _Run] = {}
        self._turned_at = self._database.stopwatch()
        self._watched: dict[Claim, str] = {}
        """The worker id of each claim that a worker's thread was executing at both of the last two turns."""
        self._stale: set[Claim] = set()
        """Those of the watched claims that are reported as stale."""
        self._warned = Once()

    def turn(self) -> None:
        """Report what has changed since the last turn.

        Raises:
            StoreError: The store cannot be used. The next turn catches up.
        """
        claims, since, heartbeat = (
            self._pool_state.executing.copy(),
            self._turned_at,
            self._pool_state.heartbeat,
        )
        self._turned_at, slow = self._database.stopwatch(), claims & self._runs.keys()
        # A finished step shows that its worker is not stuck. Async runs show nothing: they continue even if all
        # workers hang.
        on_threads = (each.handler for each in claims if each.handler.driver is None)
        if heartbeat is not None and any(each.thread and each.moved_at > since for each in on_threads):
            heartbeat.beat()
        for claim, run in self._runs.items():
            # Nobody reads the activity of a run that has ended, but a stack is large enough to be worth a write.
            if (claim.ended or claim not in claims) and any(
                "stack" in each.stored for each in run.steps.values()
            ):
                note_activity(claim, "")
                run.steps = {}
        self._runs = {claim: self._runs.get(claim) or _Run() for claim in claims}
        self._warn_of_stuck_functions()
        self._report_slow_steps([claim for claim in claims if not claim.ended])
        self._report_stale_threads(slow)

    def _report_slow_steps(self, claims: list[Claim]) -> None:
        if not claims:
            return
        requests, due = self._database.read(stack_requests), []
        now, elapsed, left = self._database.now(), self._database.stopwatch(), _MAX_WRITTEN_CHARS
        for claim in claims:
            run, request = self._runs[claim], requests.get(claim.task.run_id)
            request = None if request == run.answered else request
            if (steps := _slow(claim, elapsed, run.steps, wanted=request is not None)) or run.steps:
                due.append((claim, run, steps, request))
        for claim, run, steps, request in sorted(due, key=lambda each: (each[3] is None, list(each[2])[:1])):
            has_ended = bool(run.steps.keys() - steps)
            run.steps = {key: step for key, step in run.steps.items() if key in steps}
            if (left > 0 and self._update(claim, steps, request, now, elapsed)) or has_ended:
                stored = [run.steps[key].stored for key in sorted(run.steps)]
                text = json.dumps({"claim": claim.task.claim_token, "steps": stored}) if stored else ""
                if text != run.text:
                    note_activity(claim, text)
                run.text, left = text, left - max(len(text), _MIN_CHARS_PER_RUN)

    def _update(
        self,
        claim: Claim,
        steps: dict[_Key, ExecutingStep | None],
        request: str | None,
        now: str,
        elapsed: float,
    ) -> bool:
        """Add a run's new steps, and read the stacks that are due or requested. Return whether there was any."""
        run, has_news = self._runs[claim], False
        for place, (key, executing) in enumerate(steps.items()):
            (began, name), age = key, elapsed - key[0]
            if (step := run.steps.get(key)) is None:
                step = run.steps[key] = _Step({"name": name, "since": add_seconds(now, -age)})
                has_news = True
                if executing is not None:
                    step.stored["attempt"], step.stored["attempts"] = executing.count()
                    step.stored["first_name"] = executing.first_name()
            logged_at = claim.handler.logged_at or 0.0
            if logged_at > began + step.logged_age and age - step.logged_age >= _LOGGED_SECONDS:
                step.logged_age, step.stored["logged_at"] = age, add_seconds(now, logged_at - elapsed)
                has_news = True
            if place < _MAX_STACKS and (request is not None or age >= step.stack_age):
                stack = self._stack(claim, executing)
                if claim not in self._pool_state.executing or key not in _executing(claim):
                    return True  # The step ended meanwhile, so the stack belongs to other code.
                step.stack_age, has_news = next_stack_age(age), True
                if request is not None or stack != step.stored.get("stack"):
                    # Date the stack no earlier than the request, since the requester's clock may be ahead.
                    step.stored |= {"stack": stack, "stack_at": max(now, request or "")}
                    sleeps = sleep_of(claim.handler.async_task if executing is None else executing.async_task)
                    if sleeps != step.stored.get("sleeps"):
                        step.stored["sleeps"] = sleeps
        run.answered = request or run.answered
        return has_news

    def _stack(self, claim: Claim, step: ExecutingStep | None) -> list[Any]:
        packages = self._pool_state.packages
        if step is None:
            return stack_of(claim.handler.thread, claim.handler.async_task, packages)
        stack = stack_of(step.thread, step.async_task, packages)
        if claim.handler.async_task is None or any(frame.own for frame in stack):
            return stack
        # The step runs a library's function, so the application's only frame is the one that awaits the step.
        return stack_of(claim.handler.thread, claim.handler.async_task, packages) + stack

    def _report_stale_threads(self, slow: set[Claim]) -> None:
        """Record the threads that have lost their claims, or have since left those runs."""
        workers = {id(worker.task): worker.worker_id for worker in self._pool_state.workers.copy()}
        on_workers = {claim: workers[id(claim.task)] for claim in slow if id(claim.task) in workers}
        watched = self._watched | on_workers
        tasks = [claim.task for claim in watched.keys() - self._stale]
        ended = self._database.read(partial(ended_claims, tasks=tasks)) if tasks else []
        was_taken = {id(task): taken for task, taken in ended}
        stale = self._stale | {claim for claim in watched if id(claim.task) in was_taken}
        entries = {
            watched[claim]: StaleThread(left_run=claim.task.run_id) for claim in stale - on_workers.keys()
        }
        for claim in (stale & on_workers.keys()) - self._stale:
            steps = (name for name, step in claim.handler.steps.copy().items() if not step.has_returned)
            entries[watched[claim]] = StaleThread(
                task_id=claim.task.task_id,
                task_name=claim.task.name,
                was_taken=int(was_taken[id(claim.task)]),
                step_name=next(steps, claim.engine_calls.in_checkpoint),
                stack=json.dumps(stack_of(claim.handler.thread, None, self._pool_state.packages)),
            )
        if entries:
            self._database.write(partial(report_stale, threads=entries), patience=PATIENCE)
        self._watched, self._stale = on_workers, stale & on_workers.keys()

    def _warn_of_stuck_functions(self) -> None:
        """Warn, once for each task name, of a function that keeps its worker although dura has stopped it.

        dura stops a function by raising `Stop` in each of its calls. On a thread of a `multiprocessing` pool, that
        exception kills the thread without a report, and the function then waits for the thread's result for ever.
        """
        now = self._turned_at
        for claim, run in self._runs.items():
            run.stopped_at = (run.stopped_at or now) if _is_stopping(claim) else None
            seconds = now - (run.stopped_at or now)
            if seconds >= _MAX_STOPPING_SECONDS and self._warned.is_first(claim.task.name):
                own = [
                    frame
                    for frame in stack_of(claim.handler.thread, None, self._pool_state.packages)
                    if frame.own
                ]
                logger.warning(
                    "%s: dura stopped task %s %d seconds ago, but its function still holds a worker%s. "
                    "dura stops a task by raising an exception, which ends any thread of the task that calls "
                    "dura. So if the function waits for such a thread through a `multiprocessing` pool or a "
                    "`Queue`, it will wait forever. Use `concurrent.futures` instead, which passes the "
                    "exception on. This is logged once per task name.",
                    *(claim.task.name, claim.task.task_id, seconds),
                    f" at {own[-1].path}:{own[-1].line}" if own else "",
                )


def _executing(claim: Claim) -> dict[_Key, ExecutingStep | None]:
    steps = claim.handler.steps.copy().items()
    found = {(step.began, name): step for name, step in steps if not (step.has_returned or step.is_abandoned)}
    return {**found} or {(claim.handler.moved_at, claim.engine_calls.in_checkpoint): None}


def _slow(
    claim: Claim, elapsed: float, stored: Collection[_Key], *, wanted: bool
) -> dict[_Key, ExecutingStep | None]:
    """Return the run's steps that should be stored, oldest first: the slow ones, or all if `wanted`."""
    steps = _executing(claim)
    slow = [
        key
        for key in steps
        if wanted or key in stored or elapsed - key[0] >= (_SLOW_SECONDS if steps[key] else STACK_SECONDS)
    ]
    return {key: steps[key] for key in sorted(slow)[:_MAX_STEPS]}


def _is_stopping(claim: Claim) -> bool:
    """Whether a sync function has been told to stop, and neither a step nor a final hook explains its delay."""
    run = claim.run
    return (
        claim.handler.async_task is None
        and (
            claim.engine_calls.signalled
            if run is None
            else run.lifecycle.stopped and not run.lifecycle.is_released
        )
        and all(step.has_returned for step in claim.handler.steps.copy().values())
    )
