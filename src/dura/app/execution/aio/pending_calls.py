"""Tracks the calls that an async task function is awaiting, and delivers their outcomes in order.

`driver` describes the rules. A step that the function cancels still ends with an outcome, and only then
raises `CancelledError`.
"""

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, Final, NoReturn
from weakref import proxy

from dura.app.definitions.step_options import StepCall
from dura.app.execution.aio.async_step_attempt import STOPPED, AsyncAttempt, Result
from dura.app.execution.aio.call_runner import Executing, OpenCall, Work, keep_with_others
from dura.app.execution.aio.replay_gaps import ReplayGaps
from dura.app.execution.aio.timers import Activity, ignore
from dura.app.execution.call_checks import asked_in_step, begin_call, refuse_in_transaction, returns_cancelled
from dura.app.execution.calling_code import current_attempt
from dura.app.execution.execution import Execution
from dura.app.replay import undo_search
from dura.app.replay.completion_order import Order
from dura.app.replay.replay import RUN, SKIPPED, WORKING, Stop
from dura.app.replay.spawn_matching import Spawn
from dura.base.clock import monotonic
from dura.base.runtime.lazy_attribute import on_first_use
from dura.base.states import OutcomeKind
from dura.records.step_outcomes import CANCELLED, Stored
from dura.store.waits.waits import Wait
from dura.workers.aio.async_store_calls import Call
from dura.workers.aio.event_loop import Guest, Host, observer

_PAUSE: Final = 0.01


class Calls:
    """The calls that one async task function is awaiting, and the delivery of their outcomes.

    `changed` is called to wake the run when it has something to do.
    """

    step_timeouts: set[str] = on_first_use(set)
    """Names of the asyncio timers that have interrupted a step, or the code between two steps.

    The set is cleared each time the function calls a step or a wait.
    """

    def __init__(self, run: Execution, call: Call, changed: Callable[[], None]) -> None:
        self.open: dict[str, OpenCall] = {}
        self.activity = Activity(
            changed, self._cancel_timer, monotonic if run.policy is None else run.policy.stopwatch
        )
        self.executing: Executing = {}
        self.is_straight = not (run.replay.history.outcomes or run.replay.history.waits)
        """Whether the task has no history, and its function has made only lone steps.

        `work` and `_order` do not exist until then. Most runs never need them.
        """
        self.restart: Callable[[], None] | None = None
        self.is_stuck = False
        """Whether some code of the task's function cannot continue, because dura has stopped it. See `give_up`."""
        self.caught_up_at = 0.0
        """The monotonic time at which the replay had delivered all outcomes of earlier runs. It is 0 until then."""
        self.is_storing = False
        """Whether `_execute_alone` is writing a step's result. The run starts nothing else until that write ends."""
        self.stores_first = False
        """Whether the run must write to the store before it begins any step. `_record_overdue` sets this."""
        self._run, self._call, self._changed = run, call, changed
        self.spawning: list[tuple[Callable[[], Any] | None, asyncio.Future[Any]]] = []
        """The store operations that `first` has queued, each with the future for its result."""
        self._closed: asyncio.Event | None = None
        """An event that is set when the run closes, to release callers blocked in `never`. Created on first use."""
        self._fired: str | None = None

    @cached_property
    def work(self) -> Work:
        """The calls that the run carries out for the function."""
        self.is_straight = False
        return Work(
            self._run, self._call, self.activity, self.executing, self._stored, self._changed,
            self._cancel_from_outside,
        )  # fmt: skip

    @cached_property
    def _order(self) -> Order:
        self.is_straight = False
        return Order(self._run.replay)

    @cached_property
    def gaps(self) -> ReplayGaps:
        """What helps a replay that does not follow its history."""
        return ReplayGaps(self._run, self._order, self.activity, self.work, self.open)

    # --- called by the function ---------------------------------------------------------------------------------------

    def refuse_in_step(self, name: str, what: str) -> None:
        """Check that the task's function may make the step, wait or spawn `name` at this point.

        Raises an error if the call is made inside a step, and `Stop` if the function has ended. `what` is the
        kind of call, such as "step", for the error message.
        """
        if self._run.caller.step() is not None:
            raise asked_in_step(self._run, name, what)
        if self.activity.closed:
            raise Stop

    async def step(
        self, step: StepCall, read: Callable[[StepCall, Stored, BaseException | None], Any]
    ) -> Any:
        """Run or replay a step, and return its result.

        `read` turns the step's outcome into its result. Its last argument is the exception of the step's last
        attempt, which is None if the step succeeded, or if it failed in an earlier run.
        """
        run = self._run
        if current_attempt.get() is not None or self.activity.closed:
            self.refuse_in_step(step.name, "step")
        if run.failures.exits is not None and not step.is_exit:
            await self.finish_blocks()
        name = begin_call(run, step.name, "step", step.was, step, again=step.is_exit)
        self.activity.called(step.first_name)
        is_known = False
        if not self.is_straight:
            self.step_timeouts.clear()
            is_known = self._order.outcome(name) is not None
        if is_known and (outcome := self._at_once(name)) is not None:
            return read(step, outcome, None)
        is_handling = sys.exception() is not None
        if is_handling and not step.is_exit and run.replay.call(name) is RUN:
            run.failures.note_handling(name)
        renamed = step if name == step.name else replace(step, name=name)
        # A transaction step gets an asyncio task of its own. It commits its outcome before its attempt has
        # ended. If the caller's asyncio task were still busy with the attempt, it would receive that outcome
        # late and out of order.
        host = None if step.is_transaction else asyncio.current_task()
        call = OpenCall(name, renamed, copy_context(), host=host if isinstance(host, Host) else None)
        del host  # Break a reference cycle. See `Failures.let_go`.
        try:
            may_wait = is_known or step.demand is not None or step.first_name in run.replay.history.attempts
            if may_wait or self.open or not self._is_lone(call) or run.lifecycle.is_draining():
                return read(step, await self._outcome(call, self._ask(call)), call.error)
            attempt = AsyncAttempt(run, renamed)
            if (outcome := await self._execute_alone(call, attempt)) is None:
                outcome = await self._outcome(call, call.waiters[0])
            elif attempt.as_is is not None and outcome is attempt.as_is[0]:
                return attempt.as_is[1]
            return read(step, outcome, call.error)
        finally:
            call.let_go()
            if is_handling:
                run.failures.end_handling(name)

    async def wait(self, what: str, wanted: Wait, *, again: bool = False) -> Stored:
        """Await the outcome of a wait, such as a sleep or a wait for an event.

        Args:
            what: The kind of wait, for error messages.
            wanted: The wait, including the name under which its outcome is stored.
            again: Whether the function may have used this name before, which is otherwise an error.
        """
        name = wanted.step
        try:
            self.refuse_in_step(name, what)
            if self._run.failures.exits is not None:
                await self.finish_blocks()
            begin_call(self._run, name, what, arguments=wanted.question, again=again)
        except Stop:
            await self.never()
        self.activity.called(name)
        self.step_timeouts.clear()
        if (outcome := self._at_once(name)) is not None:
            return outcome
        call = self.open.get(name) or OpenCall(name, wait=wanted)
        return await self._outcome(call, self._ask(call))

    async def spawn(self, name: str, request: Callable[[], Spawn]) -> Spawn:
        """Register a child task to spawn, and wait until the run has stored any spawns that are due.

        `request` does the registering, and its result is returned. `name` is the name of the spawn.
        """
        try:
            self.refuse_in_step(name, "task")
            # Another thread stores the spawn, so it cannot be part of the caller's transaction.
            if self._run.engine.database.in_transaction():
                refuse_in_transaction(self._run, name, "task")
            if self._run.failures.exits is not None:
                await self.finish_blocks()
            if self.activity.closed:
                raise Stop
            spawn = request()
        except Stop:
            await self.never()
        if self._run.replay.collects_undos and not spawn.task_id and self._run.spawns.matcher.is_due():
            await self.skipped(self._run.spawns.matcher.next_step(name))
        await self.first(None)
        return spawn

    async def finish_blocks(self) -> None:
        """Run the cleanup steps of `ctx.on_exit` blocks that were left by an exception.

        Such a step is postponed until the calling code has finished handling that exception.
        """
        for block in () if self._run.failures.exits is None else self._run.failures.exits.due(self.is_own):
            await block.call()

    def is_own(self, task: asyncio.Task[Any]) -> bool:
        """Whether the current asyncio task should run the postponed `ctx.on_exit` steps of the asyncio task `task`.

        Normally `task` runs them itself. Once it is done, the function's main asyncio task takes them over.
        """
        caller = asyncio.current_task()
        return task is caller or (task.done() and caller is self._run.claim.handler.async_task)

    async def skipped(self, name: str) -> None:
        """Wait until the run skips the call `name` instead of executing it.

        This happens in a replay whose only purpose is to collect the task's undo steps.
        """
        call = self.open.get(name) or OpenCall(name)
        await self._outcome(call, self._ask(call))

    async def first[R](self, function: Callable[[], R] | None) -> R:
        """Run the blocking store operation `function` on another thread, and return its result.

        No step or wait gets its outcome in the meantime. So the operation's duration cannot change which of
        the task's concurrent calls finishes first. If `function` is None, the operation is to store the
        spawns that are due.
        """
        if self.activity.closed:
            await self.never()
        done: asyncio.Future[R] = self.activity.loop.create_future()
        self.spawning.append((function, done))
        self._changed()
        try:
            return await done
        except Stop:
            await self.never()

    def serves_caller(self) -> bool:
        """Whether the run can still execute a store operation that the calling code passes to `first`.

        It cannot once the run has ended, for example in a late `finally` block, or from another event loop.
        """
        has_ended = self.activity.closed or self._run.lifecycle.stopped or self._run.lifecycle.has_returned
        return not has_ended and asyncio.get_running_loop() is self.activity.loop

    def is_awaited(self, name: str) -> bool:
        """Whether the function has made the call `name`, and is still waiting for its outcome."""
        return name in self.open

    def passed(self, name: str) -> None:
        """Tell the replay not to wait for the function to ask for the stored outcome of the undo step `name`.

        The function only registers an undo step, and never awaits its outcome.
        """
        self._order.drop(name)

    async def never(self) -> NoReturn:
        """Block the caller until the task's function is cancelled, and then raise `CancelledError`."""
        self.give_up()
        # Yield once, in case this coroutine is being garbage-collected. There is no event loop then, and a
        # function that catches every exception would run forever unless a yield ended it.
        await asyncio.sleep(0)
        if not self.activity.closed:
            self._closed = self._closed or asyncio.Event()
            await self._closed.wait()
        # A function that ignores its cancellation must not starve other tasks on the event loop.
        await asyncio.sleep(_PAUSE)
        raise asyncio.CancelledError

    async def await_restart(self, restart: Callable[[], None] | None) -> NoReturn:
        """Do as `never`, and let the run call `restart` once the function's other steps have ended."""
        self.restart = restart or self.restart
        try:
            await self.never()
        finally:
            self.restart = None

    def give_up(self) -> None:
        """Record that some code of the task's function has been stopped by `Stop`, and wake the run."""
        self.is_stuck = True
        self._changed()

    def _at_once(self, name: str) -> Stored | None:
        """Return the stored outcome of the call `name` if it is the next one to deliver anyway, or else None.

        This shortcut saves a replay two iterations of the event loop per step.
        """
        order = self._order
        outcome = order.outcome(name)
        if outcome is None or outcome.kind == OutcomeKind.CANCELLED or self.spawning or name in self.open:
            return None
        if not self.activity.is_alone() or not order.is_next(name) or order.is_after_wanted(name):
            return None
        return self._take(name)

    def _ask(self, call: OpenCall) -> asyncio.Future[Any]:
        """Tell the run that the function awaits a call, and return the future that the run then resolves."""
        waiter = call.add_waiter(self.activity.loop)
        if (name := call.name) not in self.open:
            self.open[name], outcome = call, self._order.outcome(name)
            if outcome is None:
                if self._run.replay.call(name) is RUN and (call.step or call.wait):
                    self.work.add(call)
            elif outcome.kind == OutcomeKind.CANCELLED:
                self.gaps.hold(call)
            else:
                self._order.want(name)
            self._changed()
        return waiter

    async def _outcome(self, call: OpenCall, waiter: asyncio.Future[Any]) -> Stored:
        try:
            while True:
                if call.cancelled:
                    await asyncio.sleep(0)  # A `CancelledError` that the step has postponed is raised here.
                if not isinstance(found := await waiter, Guest):
                    return found  # type: ignore[no-any-return]
                # The future gave us the step to execute, not its outcome. The outcome will arrive in a new
                # future, which `Work.begin_steps` has put here.
                waiter = call.waiters[0]
                try:
                    await found
                finally:
                    found.leave()
        except asyncio.CancelledError:
            call.remove_waiter(waiter)
            call.leave_host()
            if self.open.get(call.name) is call and not call.waiters:
                if not call.cancelled:
                    self._cancel(call)
                while self.open.get(call.name) is call:
                    waiter = call.replace_waiters(self.activity.loop)
                    with suppress(asyncio.CancelledError):
                        outcome = await self.activity.after_cancelling(waiter)
                        if outcome.kind is None and not call.timed_out and returns_cancelled(self._run):
                            return outcome  # type: ignore[no-any-return]
            raise

    def _cancel_from_outside(self, call: OpenCall) -> bool:
        """Cancel a step because the task's function has cancelled the asyncio task that executes the step.

        Returns True if the cancellation was handled here, or False if asyncio should deliver it to the step.
        """
        if self.activity.closed:
            # The run has closed, so this step was abandoned. Hold back cancellations from the task's
            # function, which has an observer. Let others through, such as the one at the loop's shutdown.
            return observer.get() is not None
        if not call.cancelled:
            self._cancel(call)
        return True

    def _is_lone(self, call: OpenCall) -> bool:
        """Whether nothing else in the task's function can race with this step.

        That requires that the function awaits no other call, and has created no asyncio tasks or timers.
        """
        run, activity, host = self._run, self.activity, call.host
        if activity.has_branches or activity.closed or len(self.open) > 1 or self.spawning or call.cancelled:
            return False
        if host is None or host is not run.claim.handler.async_task or host.cancelling():
            return False
        if (
            run.replay.phase is not WORKING
            or run.steps.committing
            or (run.spawns.known_matcher and run.spawns.known_matcher.undecided)
        ):
            return False
        return self.is_straight or (
            self._order.is_next(None) and not (self.work.unstored or self.work.is_catching_up)
        )

    async def _execute_alone(self, call: OpenCall, attempt: AsyncAttempt) -> Stored | None:
        """Make a lone step's first attempt, store its result and return that, all without waking the run.

        Returns None if the step has no plain result, or is no longer alone. The run then takes the call over, and
        resolves the future in `call.waiters`.
        """
        name, run, host, variables = call.name, self._run, call.host, copy_context()
        assert host is not None
        variables.run(observer.set, None)
        guest = Guest(host, attempt.execute(self._call), variables, self._cancel_from_outside, call)
        self.open[name], self.executing[name] = call, (attempt, host)
        self.note_caught_up()
        result: Result = STOPPED
        stored: Stored | None = None
        is_cancelled = False
        try:
            result = await guest
            self.executing.pop(name, None)
            if type(result) is Stored and not attempt.is_stored and self._is_lone(call):
                writing = keep_with_others(run, self._call, name, result, attempt.step.was)
                self.is_storing = True
                stored = None if writing is None else await writing
            if stored is not None and self._is_lone(call):
                del self.open[name]
                self._note_delivery(name)
                return stored
        except asyncio.CancelledError:
            is_cancelled = True
        finally:
            self.is_storing = False
            guest.leave()
            del host  # Break a reference cycle. See `Failures.let_go`.
        waiter = call.add_waiter(self.activity.loop)
        if is_cancelled or self.activity.closed:
            waiter.cancel()
        self.work.note_end(call, attempt, result if stored is None else STOPPED)
        if stored is not None:
            self._stored(name, stored)
        return None

    def _cancel(self, call: OpenCall) -> None:
        name = call.name
        call.note_cancelled(by_timer=call.step is not None and self._fired is not None)
        self.work.cancel(call)
        was_cancelled = self.gaps.release(name)
        if call.step is None:
            del self.open[name]
            if (outcome := self._order.outcome(name)) and outcome.kind == OutcomeKind.MESSAGE:
                self._order.discard(name)
                self.work.give_back(name)
            self._order.drop(name)
        else:
            if self._fired is not None:
                self.step_timeouts.add(self._fired)
            if was_cancelled:
                self._order.want(name)
        self._changed()

    def _cancel_timer(self, name: str) -> None:
        self._order.drop(name)
        self.work.cancel_timer(name)

    # --- called by the run, while the function waits ------------------------------------------------------------------

    async def serve_spawns(self) -> None:
        """Run the store operations that were queued by `first`, and resolve their futures."""
        run, count = self._run, len(self.spawning)
        decide = partial(run.spawns.decide, everything=False) if run.spawns.matcher.is_due() else None
        functions = [function or decide for function, _ in self.spawning]
        results: dict[object, Any] = {}
        for function in filter(None, dict.fromkeys(functions)):
            try:
                results[function] = await self._call(function)
            except (Stop, Exception) as error:  # noqa: BLE001 - it belongs to the caller
                results[function] = error
        for asked, (_, done) in zip(functions, self.spawning, strict=False):
            _resolve(done, results.get(asked))
        del self.spawning[:count]

    async def store_first(self) -> None:
        """Make the write that `stores_first` asks for."""
        self.stores_first = False
        await self.work.store()

    def note_caught_up(self) -> None:
        """Record that no outcome of an earlier run is left to deliver."""
        self.caught_up_at = self.caught_up_at or monotonic()

    def deliver(self, *, is_patient: bool) -> float | None:
        """Deliver the next stored outcome to the task's function.

        Args:
            is_patient: Whether to give the function time if it has not asked for that outcome yet.

        Returns:
            The seconds to wait before calling this again, or None if there is no outcome to deliver.
        """
        order, activity = self._order, self.activity
        if activity.ahead and not any(call.cancelled for call in self.open.values()):
            # A timeout had moved the function's clock forward. It has been handled, so reset the clock.
            activity.reset_clock()
        if activity.unnamed and self.open:
            for name in activity.name_timers(self._run.replay.history):
                self._run.replay.begin(name, again=True)
                if order.outcome(name) is not None:
                    order.want(name)
        wanted = order.first_wanted()
        if not order.is_next(wanted):
            # The function may be waiting for a cancellation or a timer that is missing from its history. Formats
            # before 8 stored neither.
            pause = 0.0 if self._release_cancelled() else self.gaps.bridge(is_patient=is_patient)
            if pause is not None:
                return pause
        if wanted is None:
            if activity.unrecorded and (self._record_overdue() or activity.fire_unrecorded()):
                return 0.0
            if self.open:
                order.skip_rest()
            return 0.0 if self.gaps.revive() else None
        outcome = self._take(wanted)
        if wanted in activity.named:
            activity.fire(activity.named[wanted])
            self._fired = wanted
            if not self.open:
                self.step_timeouts.add(wanted)
        else:
            self._return(wanted, outcome)
        return 0.0

    async def read_completed(self) -> bool:
        """In a replay that collects undo steps, deliver the result of one completed task. Return False if none has."""
        for name, call in list(self.open.items()):
            if call.wait is None or name in self.gaps.held or not call.is_first_read():
                continue
            if (found := await self._call(self._run.waits.completed_result, call.wait)) is not None:
                self.activity.resumed()
                self._return(name, found)
                return True
        return False

    def skip(self) -> bool:
        """Skip one step or wait that has no outcome, so that the function continues past it.

        This is for a replay that only collects undo steps. Returns False if that replay should stop here.
        """
        run = self._run
        if self._release_cancelled():
            return True
        names = [name for name in self.open if name not in self.gaps.held]
        name = min(names, key=run.replay.history.was_open, default=None)
        if name is None or not undo_search.skip(run.replay, name):
            return (not self.open or undo_search.is_behind(run.replay)) and self.gaps.fire_sleep()
        self._return(name, SKIPPED)
        return True

    def close(self) -> None:
        """Cancel the futures of all steps, waits and spawns that the function still awaits, and forget those calls."""
        self.activity.close()
        if self._closed is not None:
            self._closed.set()
        for call in self.open.values():
            for waiter in call.waiters:
                waiter.cancel()
        for _, done in self.spawning:
            done.cancel()
        self.open.clear()
        if not self.is_straight:
            self.work.forget_calls()

    def detach(self) -> None:
        """Break reference cycles after the function has ended, so that the run is freed without the collector."""
        self._changed = ignore
        if not self.is_straight:
            self.work.detach()
        # Code that outlives the function may hold its `ctx`, which must still be able to reach this object.
        self._run.attach_loop(proxy(self))

    def _record_overdue(self) -> bool:
        """Queue a write for a timeout that had already expired when it was set. Return whether a write is queued.

        The call that the timeout interrupts may get an outcome later. Unless the timeout is stored first, a
        replay would deliver that outcome instead of timing out.
        """
        is_new = self._run.replay.phase is WORKING and not self.gaps.held
        if is_new and (name := self.activity.name_overdue()):
            self._run.replay.begin(name, again=True)
            self.work.fire_timer(name)
            self.stores_first = True
        return self.stores_first

    def _release_cancelled(self) -> bool:
        """Deliver `CANCELLED` to one step that was cancelled before it began. Return whether there was such a step."""
        for name, call in self.open.items():
            if call.cancelled and self._order.outcome(name) is None and name not in self.executing:
                self.work.drop_unstored(name)
                self._return(name, CANCELLED)
                return True
        return False

    def _take(self, name: str) -> Stored:
        self._note_delivery(name)
        return self._order.take(name)

    def _note_delivery(self, name: str) -> None:
        self.activity.resumed()
        self._fired = None
        if not self.is_straight:
            self.gaps.note_delivery()
        self._run.replay.note_delivery(name)

    def _return(self, name: str, outcome: Stored | Exception) -> None:
        if (call := self.open.pop(name, None)) is not None:
            if call.step is not None:
                # Free the step's outcome, which may be large. Only the outcomes of waits are read again.
                self._order.discard(name)
            for waiter in call.waiters:
                _resolve(waiter, outcome)

    def _stored(self, name: str, outcome: Stored | Exception) -> None:
        if isinstance(outcome, Exception):
            self._return(name, outcome)
            return
        call = self.open.get(name)
        if outcome.kind == OutcomeKind.CANCELLED and (call is None or not call.cancelled):
            return  # This is a cancelled wait, which the function may call again.
        self._order.append(name, outcome)
        if call is not None or name in self.activity.named:
            self._order.want(name)


def _resolve(future: asyncio.Future[Any], result: object) -> None:
    if not future.done():
        if isinstance(result, BaseException):
            future.set_exception(result)
        else:
            future.set_result(result)
