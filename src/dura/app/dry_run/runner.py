"""Replays single tasks through the handlers that workers use, with a policy under which nothing happens."""

from __future__ import annotations

import asyncio
import logging
import selectors
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Any, ClassVar, NoReturn, cast

from dura.app.application import Dura
from dura.app.dry_run.guesses import Guess
from dura.app.dry_run.isolation import WriteRefused
from dura.app.dry_run.store import DryStore
from dura.app.dry_run.trace import Trace
from dura.app.replay.failures import decisive
from dura.app.replay.placeholders import Placeholder
from dura.app.replay.state import Stop
from dura.app.running.claimed import Owner
from dura.app.running.policy import Policy
from dura.app.running.run import TaskRun
from dura.clock import monotonic
from dura.current import CurrentClaim, current, is_dry_run
from dura.engine import DurableEngine
from dura.errors import Unfit
from dura.records import ClaimedTask
from dura.records.dry_run import FindingKind
from dura.stored_json.codec import decode
from dura.workers.aio.event_loop import EventLoop
from dura.workers.aio.store_calls import call_at_once
from dura.workers.journal import drop_journal

logging.getLogger("dura.app").addFilter(lambda _: not is_dry_run())


class _Selector(selectors.DefaultSelector):
    """Measures how long its event loop has had nothing to do. Time in a debugger does not count."""

    waited = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        began = monotonic()
        try:
            return super().select(timeout)
        finally:
            self.waited += monotonic() - began


class DryPolicy(Policy):
    """Lets a run tell a `Trace` what it would do."""

    is_dry: ClassVar = True

    def __init__(self, trace: Trace) -> None:
        self.trace = trace
        self.selector: _Selector | None = None
        """That of an async function's event loop."""

    def open_store(
        self, engine: DurableEngine, claim: CurrentClaim, owner: Callable[[], Owner | None]
    ) -> DryStore:
        """A store that keeps nothing."""
        return DryStore(self.trace, engine, claim, owner)

    def note_run(self, run: object) -> None:
        """Let the trace read the run."""
        self.trace.run = cast("TaskRun", run)

    def note_call(self, name: str, what: str, arguments: object) -> None:
        """See `Trace.note_call`."""
        self.trace.note_call(name, what, arguments)

    def placeholder(self, used: Callable[[], NoReturn]) -> Placeholder:
        """A guess, if the trace asks for one."""
        return Placeholder(used) if self.trace.guess is None else Guess(used, truth=self.trace.guess)

    def note_need(self, name: str) -> None:
        """End a run that has gone past a call and needs its result. One that is undone has its own rules for that."""
        if not self.trace.position.ending:
            self.trace.note_end(FindingKind.NEEDS_RESULT, name)
            self.trace.stop()

    def note_unfit(self, error: Exception) -> None:
        """Note where the value was read."""
        self.trace.note_end(FindingKind.UNFIT, error=error)

    def note_failure(self, step: str | None, error: BaseException) -> None:
        """End the run at an exception, before it is counted as an attempt."""
        error = decisive(error)
        kind = FindingKind.UNFIT if isinstance(error, Unfit) else FindingKind.RAISES
        self.trace.note_end(FindingKind.WRITES if isinstance(error, WriteRefused) else kind, step, error)
        raise self.trace.stop()

    def is_free(self, step: str) -> bool:  # noqa: ARG002
        """No rate applies."""
        return True

    def stopwatch(self) -> float:
        """How long the event loop has been idle."""
        return 0.0 if self.selector is None else self.selector.waited

    def may_await_input(self) -> bool:
        """Whether the event loop watches more than its own pipe."""
        return self.selector is not None and len(self.selector.get_map()) > 1


class Runner:
    """Replays tasks on the thread that calls it, one at a time. The caller keeps the application from writing (see `isolation`)."""

    def __init__(self, app: Dura, engine: DurableEngine) -> None:
        self._engine, self._handlers = engine, app.handlers()
        self._loop: tuple[asyncio.Runner, _Selector] | None = None

    def replay(self, policy: DryPolicy) -> None:
        """Call the function of the policy's task, which has a context, and fill in the trace."""
        position = policy.trace.position
        task = ClaimedTask(
            run_id=position.run_id, task_id=position.task_id, attempt=position.attempt, name=position.name,
            params=decode(position.params), claim_token=0, queue=position.queue,
        )  # fmt: skip
        claim = CurrentClaim(self._engine, task)
        claim.policy, claim.notes.meta, claim.notes.ending = policy, position.meta, position.ending
        try:
            with suppress(Stop):
                copy_context().run(self._call, claim, policy)
        except WriteRefused as error:
            policy.trace.note_end(FindingKind.WRITES, error=error)
        finally:
            drop_journal(claim)

    def close(self) -> None:
        """Close the event loop."""
        if self._loop is not None:
            self._loop[0].close()

    def _call(self, claim: CurrentClaim, policy: DryPolicy) -> None:
        policy.trace.outermost = self._call.__code__
        current.set(claim)
        handler: Any = self._handlers[claim.task.name]
        if not handler.definition.is_async:
            handler(self._engine, claim.task)
            return
        if self._loop is None:
            selector = _Selector()
            self._loop = asyncio.Runner(loop_factory=lambda: EventLoop(selector)), selector
            # Nobody has to hear of the asyncio tasks that functions leave behind.
            self._loop[0].get_loop().set_exception_handler(lambda *_: None)
        loop, policy.selector = self._loop
        loop.run(handler.run(self._engine, claim, call_at_once), context=copy_context())
