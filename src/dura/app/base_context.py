"""What the contexts of ordinary and async functions have in common."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from functools import partial
from types import MappingProxyType
from typing import Any

from dura.app import streams
from dura.app.hooks import StepInfo
from dura.app.messages import read_message
from dura.app.metadata import meta_in
from dura.app.offers import offered
from dura.app.questions import NO_DEFAULT, Question, new_question, read_answer
from dura.app.replay.placeholders import read_value
from dura.app.replay.state import SKIPPED
from dura.app.running.attempt import attempt_in
from dura.app.running.reasons import step_failure
from dura.app.running.run import TaskRun, context_of_run
from dura.app.steps import NO_RESULT, NO_TYPE, Step, StepCall, Undo, demand_of
from dura.app.undo_variables import application_variables
from dura.checks import check_label, check_name, check_wait_name, seconds_of, time_or_seconds, timeout_of
from dura.clock import seconds_between
from dura.errors import EventTimeout, InvalidValue, Unfit, shown
from dura.records.outcomes import FAILURES, TIMED_OUT, Stored
from dura.reserved import message_event
from dura.store.operations.events import Wait
from dura.stored_json.codec import decode, encode
from dura.text.durations import Duration
from dura.values import Codec, codec_of, returns
from dura.workers.journal import report


class BaseContext:
    """What the contexts of ordinary and async functions have in common."""

    __slots__ = ("_prefix", "_run")

    def __init__(self, run: TaskRun, prefix: str = "") -> None:
        self._run = run
        self._prefix = prefix

    @property
    def task_id(self) -> str:
        """The task's id. It stays the same when the task restarts, so give other services a `step_key` instead."""
        return self._run.task_id

    @property
    def name(self) -> str:
        """The task's name."""
        return self._run.definition.name

    @property
    def queue(self) -> str:
        """The task's queue."""
        return self._run.claim.task.queue

    @property
    def meta(self) -> Mapping[str, str]:
        """The task's metadata, which the tasks that it spawns inherit."""
        return MappingProxyType(meta_in(self._run.claim.notes.meta))

    @property
    def locals(self) -> dict[Any, Any]:
        """For hooks and libraries: a dict that lasts for this run, and is not stored."""
        return self._run.locals

    @property
    def current_step(self) -> StepInfo | None:
        """The step whose function the calling code belongs to; None between the steps."""
        attempt = attempt_in(self._run)
        return None if attempt is None else attempt.info()

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1. It rises after each failure and each `RetryAfter`."""
        pauses = sum(each.pauses for each in list(self._run.replay.history.attempts.values()))
        return self._run.claim.task.attempt + pauses

    @property
    def scheduled_for(self) -> datetime | None:
        """The due time for which a schedule has spawned this task, in UTC, however late it runs. None for other tasks."""
        return self._run.store.scheduled_for()

    def step_key(self, step: str | Step | None = None) -> str:
        """An idempotency key for another service: the same in all attempts of a step, and different for each step, task and round.

        Args:
            step: The step, as it is passed to `ctx.step`; by default the one whose function is executing.

        Returns:
            32 hexadecimal digits.
        """
        run = self._run
        if isinstance(step, Step):
            first_name = self._first_name(self._name(step.name), step.was and self._name(step.was))
        elif step is not None:
            first_name = self._first_name(self._name(step), None)
        elif (attempt := attempt_in(run)) is not None:
            first_name = attempt.step.first_name
        else:
            raise InvalidValue('outside of a step, step_key needs the name of one: ctx.step_key("charge")')
        return run.store.key_of(first_name)

    def patched(self, name: str) -> bool:
        """Whether new code applies to this task: True, unless the task had already passed this place under older code.

        The answer is stored, so it is the same in every replay. The call is not awaited.

        Args:
            name: Unique among the task's patches. In a loop, put the round into it.
        """
        return self._run.patched(self._name(name, "the name of a patch"))

    def progress(self, done: float, total: float | None = None, note: str = "") -> None:
        """Report the task's progress to the monitor. Call it as often as you like: the latest report is written about once a second.

        Args:
            done: The amount of work done, for example the number of items.
            total: The whole amount, if it is known.
            note: What the task is doing.
        """
        report(self._run.engine, self._run.claim, done, total, note)

    def publish(self, value: Any, *, stream: str = "default") -> None:
        """Add an item to one of the task's streams, which `handle.stream` reads. It does not wait, and is not awaited.

        What a step has published is withdrawn if the step fails or begins again. Between steps, a replay publishes nothing twice.

        Args:
            value: Any JSON value or dataclass, of up to 100,000 characters.
            stream: The stream's name.
        """
        streams.publish(self._run, value, stream)

    def withdraw(self) -> None:
        """Withdraw what the executing step has published so far, for a step that handles a failure itself. It waits for the store."""
        streams.withdraw(self._run)

    @contextmanager
    def _spawning(self) -> Iterator[None]:
        """Let `task.spawn()` belong to this run and scope, also on a thread that the task's function has started."""
        before = context_of_run.set(self)
        try:
            yield
        finally:
            context_of_run.reset(before)

    def _name(self, name: str, what: str = "a step's name") -> str:
        return self._run.engine.database.storable_step(f"{self._prefix}{check_name(name, what)}")

    def _undo(self, name: str, fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Undo:
        variables = application_variables() if self._run.collects_undos else None
        return Undo(self._name(name), fn, args, kwargs, variables)

    def _first_name(self, name: str, was: str | None) -> str:
        try:
            return self._run.replay.first_name(name, was)
        except Unfit as error:
            raise self._run.leave_to_others(error) from None

    def _read_step(
        self,
        step: str | Step,
        fn: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        first: tuple[Any, ...] = (),
    ) -> StepCall:
        """`first` stands for the arguments that the function gets in front of `args`."""
        if not isinstance(step, Step):
            name = self._name(step)
            return StepCall(name, None, name, None, None, returns(fn), fn, args, kwargs, self._prefix)
        name, was = self._name(step.name), step.was and self._name(step.was)
        if step.discard_result:
            codec = NO_RESULT
        else:
            codec = returns(fn) if step.returns is NO_TYPE else codec_of(step.returns)
        if step.rate is not None:
            check_wait_name(name, has_rate=True)
        first_name = name if was is None else self._first_name(name, was)
        timeout, demand = timeout_of(step.timeout), demand_of(step, fn, (*first, *args), kwargs)
        return StepCall(
            name, was, first_name, step, timeout, codec, fn, args, kwargs, self._prefix, demand=demand
        )

    def _read_poll(
        self,
        name: str,
        fn: Callable[..., Any],
        args: tuple[Any, ...],
        every: Duration,
        timeout: Duration | None,
    ) -> StepCall:
        seconds = seconds_of(every, "every")
        if seconds <= 0:
            raise InvalidValue(f"every must be > 0 seconds, not {shown(every)}")
        return replace(
            self._read_step(name, fn, args, {}),
            poll={"timeout": seconds, "gives_up_seconds": timeout_of(timeout)},
        )

    def _result(
        self, step: StepCall, stored: Stored, cause: BaseException | None, default: Any = NO_DEFAULT
    ) -> Any:
        """What a step returns for its outcome. `cause`: the exception of its last attempt, if that was in this run."""
        run = self._run
        if step.poll is not None and stored == TIMED_OUT:
            return self._payload(step.name, stored, default, step.codec.load)
        if stored.kind is not None:
            if stored.kind in FAILURES:
                raise step_failure(step.name, stored, cause, run.missing(f"step {step.name!r}"))
            if stored is SKIPPED:
                return run.placeholder(step.name)
        try:
            if type(value := decode(stored.value)) in step.codec.as_is:
                return value
            # By the step's name, the error knows whether it may quote the value.
            return step.codec.load(value, f"step {step.name!r}")
        except Unfit as error:
            if run.unfit_values is not None and run.collects_undos:
                return run.unfit_values.placeholder(error)
            raise run.leave_to_others(error) from error

    def _payload(self, name: str, stored: Stored, default: Any, load: Callable[[Any], Any]) -> Any:
        """The payload of an event that was waited for, or the default."""
        if stored.value is not None:
            return read_value(self._run.unfit_values, load, decode(stored.value))
        if stored is SKIPPED:
            return self._run.placeholder(name)
        if default is NO_DEFAULT:
            raise EventTimeout(f"{name!r} did not come in time. Pass default=..., or catch EventTimeout.")
        return default

    def _receiving(self, name: str, kind: Any, topic: str, timeout: Duration | None) -> Wait:
        """The wait for the next message of a topic."""
        event = message_event(self.task_id, check_label(topic, "topic"))
        receiving = self._run.wanted(self._name(name), event, timeout_of(timeout), message_type=kind)
        numbers = offered(self._run, receiving)
        return replace(receiving, offered=numbers) if numbers else receiving

    def _message(self, step: str, codec: Codec, stored: Stored, default: Any) -> Any:
        return self._payload(step, stored, default, partial(read_message, self._run, step, codec))

    def _asking(self, asked: Question, timeout: Duration | None, together: str = "") -> Wait:
        """The wait for the answer to a question."""
        step = self._name(asked.name)
        event, stored = new_question(step, asked.question, asked.kind, asked.details, asked.to)
        return self._run.wanted(step, event, timeout_of(timeout), question=stored, together=together)

    def _answer(self, asked: Question, asking: Wait, stored: Stored) -> Any:
        return self._payload(
            asking.step, stored, asked.default, partial(read_answer, self._run, asking, asked.kind)
        )


def new_params(run: TaskRun, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[str | None, str | None]:
    """The arguments (JSON) with which a task restarts itself, and the key of its limit; None: as before."""
    if not args and not kwargs:
        return None, None
    task = run.definition
    params = encode(task.parameters.dump(args, kwargs), f"the params of {task.name!r}")
    return params, task.limit_key(args, kwargs)


def end_of_sleep(run: TaskRun, duration: Duration | datetime) -> dict[str, Any]:
    """The arguments of `TaskRun.wanted` for a sleep."""
    end = time_or_seconds(duration, "duration")
    if isinstance(end, str):
        return {"timeout": seconds_between(run.engine.database.now(), end), "until": end}
    return {"timeout": end}
