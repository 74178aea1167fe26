"""The context that a task's function is given: steps, waits, questions and other tasks."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from datetime import datetime
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING, Any, Concatenate, NoReturn, ParamSpec, TypeVar, cast, overload

from dura.app.base_context import BaseContext, end_of_sleep, new_params
from dura.app.children import Children, Outcomes
from dura.app.messages import Misfit, set_aside
from dura.app.questions import NO_DEFAULT, Question, read_event
from dura.app.replay.placeholders import Placeholder
from dura.app.replay.state import ENDED, SKIPPED, Stop
from dura.app.running.attempt import Attempt
from dura.app.running.retrying import Retry, pending_retry
from dura.app.running.run import TaskRun
from dura.app.steps import Step, StepCall, Undo
from dura.app.task import Task, as_task
from dura.app.transactions import Transaction, as_step
from dura.checks import check_unreserved_name, timeout_of
from dura.records.outcomes import TIMED_OUT, Stored
from dura.reserved import SLEEP_EVENT
from dura.store.operations.events import Wait
from dura.stored_json.bounds import as_list
from dura.text.durations import Duration
from dura.values import codec_of, payload_form, returns

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from dura.app.handle import Handle
P = ParamSpec("P")
F = ParamSpec("F")
R = TypeVar("R")
T = TypeVar("T")
D = TypeVar("D")
A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")


class Context(BaseContext):
    """What an ordinary function of a task is given.

    The function starts from the top after each wait, each failure and each crash. Steps that have finished return their results instead of
    running again, so put everything that has an effect into a step.
    """

    __slots__ = ()

    def scope(self, name: str) -> Context:
        """The same context, whose steps have `name/` in front of their names: for helpers and the items of a loop."""
        return Context(self._run, f"{self._name(name, 'the name of a scope')}/")

    def step(self, step: str | Step, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call a function once, and store what it returns.

        If the process dies after the call and before the result is stored, the function is called again. If it raises an exception, the
        task tries again later; only the failure of the last attempt can be caught here. A `Step` with `once=True` asks people
        instead of calling the function again.

        Args:
            step: The step's name, unique within the task, or a `Step` with options.
            fn: The function.
            args: Its arguments.
            kwargs: Its arguments by name.

        Returns:
            What the function returns, or has returned before.

        Raises:
            StepFailed: All attempts of the function have failed, or it raised `GiveUp`.
        """
        if type(step) is str and step:
            run, name, codec = self._run, self._prefix + step, returns(fn)
            if run.begin_if_plain(name):
                call = StepCall(name, None, name, None, None, codec, fn, args, kwargs, self._prefix)
                return self._plain_step(Attempt(run, call))  # type: ignore[no-any-return]
        return self._step(self._read_step(step, fn, args, kwargs))  # type: ignore[no-any-return]

    def _plain_step(self, attempt: Attempt) -> Any:
        """`_step`, for one that `begin_if_plain` has checked."""
        run, step = attempt.run, attempt.step
        run.threads.enter(attempt)
        try:
            if run.replay.phase is ENDED:
                raise Stop
            try:
                outcome = attempt.call()
            except BaseException as error:  # noqa: BLE001 - it is raised again, or stored
                outcome = _failed(attempt, error)
            if not attempt.is_stored:
                outcome = run.store.keep(step.name, outcome, None)
        finally:
            run.threads.busy.pop(get_ident(), None)
            if not attempt.has_returned:
                attempt.note_return(None)
        if attempt.as_is is not None and outcome is attempt.as_is[0]:
            return attempt.as_is[1]
        return self._result(step, outcome, attempt.error)

    def _step(self, step: StepCall, default: Any = NO_DEFAULT) -> Any:
        run, cause = self._run, None
        stored = run.recorded(run.begin(step.name, "step", step.was, step, again=step.is_exit))
        while stored is None:
            if sys.exception() is not None and not step.is_exit:
                run.note_unwinding(step.name)
            attempt = Attempt(run, step)
            result = self._attempt(attempt)
            if attempt.as_is is not None and result is attempt.as_is[0]:
                return attempt.as_is[1]
            cause = attempt.error
            if isinstance(result, Stored):
                stored = result
            elif run.threads.alone(run.look, [result]).outcomes[step.name] == TIMED_OUT:
                stored = TIMED_OUT
        return self._result(step, stored, cause, default)

    def _attempt(self, attempt: Attempt) -> Stored | Wait:
        """Call a step's function. Returns the stored outcome, or what the step waits for."""
        run, step = self._run, attempt.step
        run.threads.enter(attempt)
        try:
            if run.replay.history.attempts and (retry := pending_retry(run, step)) is not None:
                raise run.pause(*retry)
            if not attempt.can_begin():
                if not run.store.is_plain and (retry := attempt.held_back()) is not None:
                    raise run.pause(*retry)
                if (found := attempt.prepare()) is not None:
                    return found
            if run.replay.phase is ENDED or run.is_draining():
                raise run.pause()
            if step.options is not None and step.is_once and (found := attempt.begin_once()) is not None:
                return found
            try:
                outcome = attempt.call() if step.timeout is None else attempt.call_within(step.timeout)
            except BaseException as error:  # noqa: BLE001 - it is raised again, or stored
                outcome = _failed(attempt, error)
            if outcome is None:
                return attempt.next_poll()
            if not attempt.is_stored:
                outcome = run.store.keep(step.name, outcome, step.was)
            return outcome  # type: ignore[no-any-return]
        finally:
            run.threads.leave()
            if not attempt.has_returned:
                attempt.note_return(None)  # It was never called, but the deadline may have abandoned it.

    def transaction(
        self,
        step: str | Step,
        fn: Callable[Concatenate[Transaction, P], R],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> R:
        """A step whose function takes a `Transaction` first. Its changes are committed with its result, so they happen exactly once.

        It holds SQLite's only write lock while the function runs. Otherwise it is like `step`, but cannot have a timeout.
        """
        return self._step(as_step(self._run, self._read_step(step, fn, args, kwargs, (None,))))  # type: ignore[no-any-return]

    def on_failure(self, name: str, fn: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Call a function if the task fails or is cancelled, for example to give back money.

        It is a step like others: it runs once and has five attempts. The latest ones run first.

        Args:
            name: The step; unique within the task.
            fn: The function.
            args: Its arguments.
            kwargs: Its arguments by name.
        """
        self._run.register(self._undo(name, fn, args, kwargs))

    def on_exit(
        self, name: str, fn: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> AbstractContextManager[None]:
        """Call a function as a step when the task has left a `with` block for good, for example to stop a machine.

        It also runs if the task fails or is cancelled inside the block, and never before a retry. If an exception leaves the block that
        would be retried, the step is put off until the function has handled that exception.

        Args:
            name: The step; unique within the task.
            fn: The function.
            args: Its arguments.
            kwargs: Its arguments by name.
        """
        return _Block(self._run, self._undo(name, fn, args, kwargs), self._step)

    def sleep(self, name: str, duration: Duration | datetime) -> None:
        """Let the task sleep, for any time, without occupying a worker.

        Args:
            name: The step; unique within the task.
            duration: How long, or until when: a datetime with a time zone. The end is set when the task first gets here.
        """
        full = self._name(name)
        self._run.begin(full, "sleep")
        self._run.wait(full, SLEEP_EVENT, **end_of_sleep(self._run, duration))

    @overload
    def wait_for_event(self, event: str, *, timeout: Duration | None = None) -> Any: ...
    @overload
    def wait_for_event(self, event: str, kind: TypeForm[T], *, timeout: Duration | None = None) -> T: ...
    @overload
    def wait_for_event(self, event: str, kind: TypeForm[T], *, timeout: Duration, default: D) -> T | D: ...
    def wait_for_event(
        self, event: str, kind: Any = Any, *, timeout: Duration | None = None, default: Any = NO_DEFAULT
    ) -> Any:
        """Wait for an event without occupying a worker. One that was emitted before counts too.

        Args:
            event: Its name, which is also the step's.
            kind: The type of its payload. While the task waits, `dura emit` and the monitor check payloads against it.
            timeout: How long to wait; by default without end.
            default: What to return when the time is over.

        Returns:
            The event's payload.

        Raises:
            EventTimeout: It did not come in time, and there is no default.
        """
        codec = codec_of(kind)
        name = self._name(check_unreserved_name(event, "an event's name"))
        self._run.begin(name, "event")
        form = payload_form(kind)
        stored = self._run.wait(name, event, timeout_of(timeout), payload_form=form)
        return self._payload(name, stored, default, partial(read_event, codec, name, form))

    @overload
    def receive(self, name: str, *, topic: str = "default", timeout: Duration | None = None) -> Any: ...
    @overload
    def receive(
        self, name: str, kind: TypeForm[T], *, topic: str = "default", timeout: Duration | None = None
    ) -> T: ...
    @overload
    def receive(
        self, name: str, kind: TypeForm[T], *, topic: str = "default", timeout: Duration, default: D
    ) -> T | D: ...
    @overload
    def receive(self, name: str, *, topic: str = "default", timeout: Duration, default: Any) -> Any: ...
    def receive(
        self,
        name: str,
        kind: Any = Any,
        *,
        topic: str = "default",
        timeout: Duration | None = None,
        default: Any = NO_DEFAULT,
    ) -> Any:
        """Wait for the next message that `handle.send` has sent to this task, without occupying a worker.

        Messages are received in order, and each one once. One that does not fit the type is set aside, and the wait goes on.

        Args:
            name: The step; unique within the task.
            kind: The type of the message.
            topic: Which messages; each topic has its own order.
            timeout: How long to wait; by default without end.
            default: What to return when the time is over.

        Raises:
            EventTimeout: None came in time, and there is no default.
        """
        codec, receiving = codec_of(kind), self._receiving(name, kind, topic, timeout)
        self._run.begin(receiving.step, "receive")
        try:
            return self._message(receiving.step, codec, self._run.wait_for_all([receiving])[0], default)
        except Misfit as misfit:
            set_aside(self._run, receiving, misfit)

    @overload
    def ask(
        self,
        name: str,
        question: str,
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration | None = None,
    ) -> bool: ...
    @overload
    def ask(
        self,
        name: str,
        question: str,
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration,
        default: D,
    ) -> bool | D: ...
    @overload
    def ask(
        self,
        name: str,
        question: str,
        kind: TypeForm[T],
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration | None = None,
    ) -> T: ...
    @overload
    def ask(
        self,
        name: str,
        question: str,
        kind: TypeForm[T],
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration,
        default: D,
    ) -> T | D: ...
    def ask(
        self,
        name: str,
        question: str,
        kind: Any = bool,
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration | None = None,
        default: Any = NO_DEFAULT,
    ) -> Any:
        """Ask people a question, and wait for the answer without occupying a worker.

        They answer in `dura-tui`, with `dura answer`, or through `app.answer`. If question or details have changed when the task goes on,
        it asks again, so nobody approves what they have not seen.

        Args:
            name: The step; unique within the task.
            question: What people read.
            kind: What the answer must be: `bool` for yes or no, an Enum or Literal for a choice, a dataclass for a form, `str`, `int` ...
            details: What they need to know to decide; any JSON value or dataclass.
            to: Whom it is for, as a hint.
            timeout: How long to wait; by default without end.
            default: The answer if nobody has given one in time.

        Returns:
            The answer.

        Raises:
            EventTimeout: Nobody has answered in time, and there is no default.
        """
        asked = Question(name, question, kind, details, to, default)
        asking = self._asking(asked, timeout)
        self._run.begin(asking.step, "question", arguments=asking.question)
        return self._answer(asked, asking, self._run.wait_for_all([asking])[0])

    def ask_all(self, *questions: Question, timeout: Duration | None = None) -> list[Any]:
        """Ask several questions at once, so that nobody waits for somebody else, and wait for all answers.

        Args:
            questions: The questions.
            timeout: How long to wait for each; by default without end.

        Returns:
            The answers, in the same order.

        Raises:
            EventTimeout: One was not answered in time, and has no default.
        """
        waits = [self._asking(each, timeout, "questions") for each in questions]
        for asking in waits:
            self._run.begin(asking.step, "question", arguments=asking.question)
        return list(map(self._answer, questions, waits, self._run.wait_for_all(waits)))

    def poll(
        self,
        name: str,
        fn: Callable[..., T | None],
        /,
        *args: Any,
        every: Duration,
        timeout: Duration | None = None,
        default: Any = NO_DEFAULT,
    ) -> T:
        """Call a function again and again until it returns something else than None or False, and store that.

        Between the calls the task occupies no worker. However often it asks, it leaves one row in the store. An exception is a failed
        attempt of the step; the function has five between two answers.

        Args:
            name: The step; unique within the task.
            fn: The function.
            args: Its arguments.
            every: The time between two calls.
            timeout: How long to ask; by default without end.
            default: What to return when the time is over.

        Raises:
            EventTimeout: The time is over, and there is no default.
            StepFailed: All attempts of the function have failed, or it raised `GiveUp`.
        """
        return self._step(self._read_poll(name, fn, args, every, timeout), default)  # type: ignore[no-any-return]

    def restart(self, *args: Any, **kwargs: Any) -> NoReturn:
        """Begin the task anew, with these arguments; without any, with the same as before.

        It keeps its id. Its finished steps are forgotten, also those that it would undo, so a task can live for months and do something
        each day.
        """
        run = self._run
        run.allow("restart", "call")
        if not run.collects_undos:
            for block in () if run.exits is None else run.exits.rest():
                block.call()
            run.threads.alone(run.restart, *new_params(run, args, kwargs))
        raise Stop

    def map(self, name: str, task: Task[F, [T], R], items: Iterable[T]) -> Sequence[R]:
        """Spawn a task for each item, and wait for all of them without occupying a worker.

        Args:
            name: The step; unique within the task.
            task: The task. Its function takes an item.
            items: The items. Their order may differ between runs, but not which ones there are. So compute them in a step.

        Returns:
            What the tasks have returned, in the order of the items. It is read from the store when it is used.

        Raises:
            TaskFailed: A task has failed or was cancelled. The others have ended too.
        """
        outcomes = self.try_map(name, task, items)
        return cast("Any", outcomes) if isinstance(outcomes, Placeholder) else outcomes.all(name)

    def try_map(self, name: str, task: Task[F, [T], R], items: Iterable[T]) -> Outcomes[R]:
        """`map`, which returns failures beside the results instead of raising one."""
        task = as_task(task, "map")
        run, step = self._run, self._name(name)
        run.begin(step, arguments=(items := as_list(items, "items")))
        if (stored := run.recorded(step)) is SKIPPED:
            return run.placeholder(step)  # type: ignore[no-any-return]
        group = Children(run, step, task, items, stored)
        run.begin(group.wait.step)
        return group.outcomes(run.wait_for_all([group.wait])[0])

    @overload
    def gather(self, first: Handle[A], second: Handle[B], /) -> tuple[A, B]: ...
    @overload
    def gather(self, first: Handle[A], second: Handle[B], third: Handle[C], /) -> tuple[A, B, C]: ...
    @overload
    def gather(self, *handles: Handle[R]) -> tuple[R, ...]: ...
    def gather(self, *handles: Handle[Any]) -> tuple[Any, ...]:
        """Wait for several tasks, also of different kinds, without occupying a worker. Returns their results in the same order.

        Raises:
            TaskFailed: One of them has failed or was cancelled. The others have ended too.
        """
        run, waits = self._run, {}
        for handle in handles:
            name, event = handle.awaited(run)
            run.begin(name, again=True)
            waits[name] = run.wanted(name, event, None, together="results")
        ends = dict(zip(waits, run.wait_for_all(list(waits.values())), strict=True))
        return tuple(
            handle.read_in(run, (name := handle.awaited(run)[0]), ends[name], None) for handle in handles
        )

    def spawn(self, task: Task[F, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Spawn another task, once. The same as `task.spawn(...)` in a task, but within this scope, and from any thread."""
        with self._spawning():
            return as_task(task, "spawn").spawn(*args, **kwargs)


def _failed(attempt: Attempt, error: BaseException) -> Stored:
    """Count the exception that is being handled. Returns the step's outcome after its last attempt, and ends the run before."""
    if not attempt.run.is_failure(error):
        raise
    outcome = attempt.failed(error)
    if isinstance(outcome, Retry):
        raise attempt.run.pause(*outcome) from error
    return outcome


class _Block:
    """What `on_exit` returns. `replay/exits.py` has the rules."""

    def __init__(self, run: TaskRun, undo: Undo, step: Callable[[StepCall], Any]) -> None:
        self._run, self._undo, self._step = run, undo, step

    def __enter__(self) -> None:
        self._exits, self._block = self._run.enter_block(
            self._undo, partial(self._step, self._undo.as_exit())
        )

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        thread = get_ident()
        for block in self._exits.leave(self._block, error, thread, thread.__eq__):
            block.call()
