"""Defines a step's options (`Step`), the records of step calls and undo steps, and the default backoff."""

import random
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import KW_ONLY, replace
from inspect import isasyncgen, iscoroutine
from types import NoneType
from typing import Any, Final, NamedTuple

from dura.app.definitions.limit_options import Rate, check_parameters, formatted
from dura.app.definitions.option_checks import (
    UNSET_ATTEMPTS,
    GiveUpOn,
    attempts_or,
    check_policy,
    check_switch,
    is_unset,
    positive_seconds,
)
from dura.base.argument_checks import check_integer, check_name, timeout_of
from dura.base.runtime.lazy_dataclass import dataclass
from dura.errors import InvalidValue, shown
from dura.parsing.durations import Duration
from dura.retry import RetryStrategy
from dura.store.scheduling.rate_limits import Demand
from dura.values.codecs.annotations import signature_of
from dura.values.codecs.builder import codec_of
from dura.values.codecs.codec import Codec
from dura.values.stored_json import encode

_FIRST_DELAY: Final = 1.0
_DELAY_FACTOR: Final = 4.0
_MAX_DELAY_SECONDS: Final = 300.0
"""Maximum seconds between attempts. The default delays are 1, 4, 16 and 64 s, less their jitter."""

_MIN_JITTER_FACTOR: Final = 0.8

NO_TYPE: Final[Any] = sentinel("NO_TYPE")
"""Sentinel for a result type that was not given. None cannot be used, because it is a valid type."""


class _Discarding(Codec):
    __slots__ = ()

    def dump(self, value: Any, where: str = "", what: str = "result") -> None:
        if iscoroutine(value) or isasyncgen(value):  # Reject these: their code has not run yet.
            codec_of(None).dump(value, where, what)


NO_RESULT: Final[Codec] = _Discarding("None", frozenset({NoneType}), lambda _: None, lambda _: None)
"""The codec of a step whose result is discarded: it stores None, whatever the function returns."""


@dataclass(frozen=True, slots=True)
class Step:
    """A step's name and its options: `ctx.step(Step("charge", attempts=10), charge_card, order)`.

    A step with `once=True` is in doubt when its call has ended with a crash, a timeout or an exception, or
    was cut off when its worker stopped. The task then asks people what to do, and they give one of these
    answers:

    - `{"result": ...}` makes the step return this value, which must fit the step's type.
    - `done` makes a step that returns nothing count as finished.
    - `again` calls the function once more. If that call ends in doubt too, the task asks a new question.
    - `fail` makes the step raise `StepFailed`, whose cause is a `GiveUp`.

    `GiveUp`, `RetryAfter` and the exceptions in `give_up_on` do not put the step in doubt. So use them in
    such a step only when the error proves that the call had no effect.

    Args:
        name: The step's name, which must be unique within the task.
        attempts: How many attempts the step has. The default is that of `Dura`, which is five. An exception or
            a timeout uses up an attempt, but a crash or a `RetryAfter` does not. When the last attempt fails,
            `ctx.step` raises `StepFailed`.
        timeout: The longest time that one attempt may take, as a duration. By default, there is no limit. An
            attempt that overruns it fails with `StepTimeout`. An async function is then interrupted. The
            thread of an ordinary function keeps running until it returns or a supervisor replaces the
            process, and its result is ignored.
        returns: The type of the result. The default is the function's annotation, so give the type if the
            function declares none, as with a lambda or `uuid4`.
        was: The step's former name. Tasks that have finished the step under that name do not repeat it. For a
            step inside a scope, leave the scope out. For a step in a loop, compute `was` as you compute the
            name: `Step(f"pay {month}", was=f"charge {month}")`.
        discard_result: If true, dura stores only that the step has finished, and `ctx.step` returns None. You
            cannot combine this option with `returns`.
        retry: A `RetryStrategy`, which sets the delays between the step's attempts. The default is an
            exponential backoff of 1, 4, 16 and 64 seconds, which then grows to five minutes. Jitter shortens
            each by up to a fifth.
        give_up_on: The exceptions that fail the step without a further attempt. Give a class, a tuple of
            classes, or a function that takes the exception and returns true to give up. To retry only certain
            errors, give up on all others.
        rate: A `Rate`, which limits how often the step's function is called.
        cost: How much each attempt counts against `rate`, for example the number of tokens in an LLM request. It is an
            integer from 1 to the rate's `count`.
        once: If true, dura asks a person what to do instead of retrying the step after an error or a crash. Use it for
            a service that has no idempotency keys. Such a step costs one more commit than other steps.
        irreversible: If true, the undo steps registered before this step never run once this step has finished. That
            applies to the steps of `on_failure`, in this task and in its ancestors. If the outcome of any of its
            attempts is unknown, the task asks you before it runs undo steps, fails or is cancelled. `GiveUp`,
            `RetryAfter` and the exceptions in `give_up_on` say that an attempt had no effect, so raise them only if
            that is certain. A cancellation of the task lets the step finish within its `timeout`, even if it is async.
            Each call costs one more commit.
        new: If true, you have newly inserted this step, and tasks that have already passed its line run it too.
            Otherwise, such tasks wait for corrected code when a deploy inserts the step.

    Raises:
        InvalidValue: An option is invalid.
    """

    name: str
    attempts: int = UNSET_ATTEMPTS
    timeout: Duration | None = None
    returns: Any = NO_TYPE
    was: str | None = None
    discard_result: bool = False
    _: KW_ONLY
    retry: RetryStrategy | None = None
    give_up_on: GiveUpOn = ()
    rate: Rate | None = None
    cost: int = 1
    once: bool = False
    irreversible: bool = False
    new: bool = False

    def __post_init__(self) -> None:
        check_name(self.name, "a step's name")
        check_integer(self.attempts, "attempts", least=1)
        if self.timeout is not None:
            positive_seconds(self.timeout, "timeout")
        if self.was is not None:
            check_name(self.was, "was")
        for option in ("discard_result", "once", "irreversible", "new"):
            if type(getattr(self, option)) is not bool:
                check_switch(getattr(self, option), option)
        if self.discard_result and self.returns is not NO_TYPE:
            raise InvalidValue(
                f"step {self.name!r} has discard_result=True, so it cannot have returns=. Remove one of them."
            )
        if self.retry is not None or self.give_up_on != ():
            check_policy(self.retry, self.give_up_on)
        if self.rate is not None or self.cost != 1:
            self._check_rate()

    def _check_rate(self) -> None:
        if not isinstance(self.rate, Rate):
            raise InvalidValue(
                f'step {self.name!r} needs a Rate, such as rate=Rate("api", 10, per=1), not {shown(self.rate)}'
            )
        if check_integer(self.cost, "cost", least=1) > self.rate.count:
            raise InvalidValue(
                f"step {self.name!r} has cost={self.cost}, but its rate allows only {self.rate.count} per "
                "period, so the step could never start. Divide it into smaller steps."
            )


@dataclass(slots=True)
class StepCall:
    """One call of a step by a task: the step's function, arguments and options. Names include the scope prefix."""

    name: str
    was: str | None
    first_name: str
    """The step's name before any rename. Its attempts, spawns and idempotency key stay under this name."""
    options: Step | None
    timeout: float | None
    codec: Codec
    fn: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    default_attempts: int
    """The application's number of attempts, which applies if the step sets none."""
    scope: str = ""
    """The prefix that `ctx.scope` adds to the step's names."""
    poll: dict[str, Any] | None = None
    """For a polling step, the fields of the `Wait` between its polls. None for any other step."""
    demand: Demand | None = None
    """The rate-limit capacity that each call of the function needs, or None if the step has no rate."""
    is_exit: bool = False
    """Whether this step ends a `ctx.on_exit` block. Its name was already reserved when the block was entered."""
    is_transaction: bool = False
    """Whether the step's function stores the outcome in its own transaction, before the call returns."""
    role: str | None = None
    """The `StepRole` of the call, or None for an ordinary step."""

    def begin_as(self, role: str) -> None:
        """Record the `StepRole` with which the call begins."""
        self.role = role

    @property
    def attempts(self) -> int:
        """How many attempts the step has."""
        options = self.options
        return (
            self.default_attempts if options is None else attempts_or(options.attempts, self.default_attempts)
        )

    @property
    def has_own_retries(self) -> bool:
        """Whether the step's options set its attempts, or the pauses between them."""
        options = self.options
        return options is not None and (options.retry is not None or not is_unset(options.attempts))

    @property
    def is_once(self) -> bool:
        """Whether the step has `once=True`, so that its function is not called again without an operator's consent."""
        return self.options is not None and self.options.once

    @property
    def is_irreversible(self) -> bool:
        """Whether the step has `irreversible=True`, so that earlier undo steps never run once it has finished."""
        return self.options is not None and self.options.irreversible

    @property
    def names(self) -> list[str]:
        """The step's distinct names, oldest first: its original name, its `was` name and its current name."""
        return list(dict.fromkeys((self.first_name, self.was or self.name, self.name)))

    def result_form(self) -> str | None:
        """Return the JSON Schema of the step's result as JSON text, or None if its type has no schema.

        The schema is used to validate a result that an operator supplies by hand.
        """
        try:
            form = self.codec.schema()
            return encode(form, "the form of a result") if form else None
        except Exception:  # noqa: BLE001 - the classes of the application make it
            return None


class Undo(NamedTuple):
    """A registered undo (compensation) step, which runs if the task fails or is cancelled."""

    step: str
    fn: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    variables: dict[ContextVar[Any], Any] | None = None
    """The application's context variables when the step was registered, or None if this run undoes nothing."""
    options: Step | None = None
    """The options from `undo_options`, or None if the undo step was registered by its name alone."""

    def as_step(self) -> Step:
        """Return the `Step` with which this undo step is run when the task is undone."""
        return self.options or Step(self.step, discard_result=True)

    def as_exit(self, default_attempts: int) -> StepCall:
        """Return the `StepCall` that runs this step at the end of its `ctx.on_exit` block."""
        name, options = self.step, self.options
        timeout = None if options is None else timeout_of(options.timeout)
        return StepCall(
            name,
            None,
            name,
            options,
            timeout,
            NO_RESULT,
            self.fn,
            self.args,
            self.kwargs,
            default_attempts,
            is_exit=True,
        )


def undo_options(step: Step, name: str) -> Step:
    """Return a copy of `step` for use as an undo step, named `name` (with its scope) and discarding its result.

    Raises:
        InvalidValue: `step` has an option that undo steps do not support.
    """
    given = {"once": step.once, "rate": step.rate, "was": step.was, "returns": step.returns is not NO_TYPE}
    given["irreversible"] = step.irreversible
    if refused := [option for option, value in given.items() if value]:
        raise InvalidValue(
            f"undo step {name!r} cannot have {' or '.join(refused)}. An undo step accepts only the options "
            "attempts, retry, timeout, give_up_on and new."
        )
    return replace(step, name=name, discard_result=True)


def called_twice(what: str, name: str, task_id: str) -> InvalidValue:
    """Return the error for a task that uses the same name for two steps or waits."""
    advice = (
        "Give each call its own name; in a loop, put the item into the name, or use ctx.scope(str(item))."
    )
    if what == "event":
        advice = (
            "An event happens only once. For a series of values, send messages with handle.send(...), and "
            'receive them with ctx.receive(f"message {n}"); or give each event its own name.'
        )
    return InvalidValue(f"{what} {name!r} was called twice in task {task_id}. {advice}")


def demand_of(
    step: Step, fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Demand | None:
    """Return the rate-limit key and cost for one call of a step's function, or None if the step has no rate."""
    if step.rate is None:
        return None
    key, named = step.rate.key, f"step {step.name!r}"
    if "{" in key or "}" in key:
        signature = signature_of(fn)
        check_parameters(key, "rate", named, list(signature.parameters))
        key = formatted(key, "rate", named, signature, args, kwargs)
    return step.rate.demand(key, step.cost)


def retry_delay(made: int, *, spread: Callable[[float, float], float] = random.uniform) -> float:
    """Return the default backoff in seconds before the next attempt, after `made` failed attempts.

    Jitter only shortens it, so that a test which moves its clock by the whole pause meets the retry.
    """
    pause = min(_FIRST_DELAY * _DELAY_FACTOR ** min(made - 1, 10), _MAX_DELAY_SECONDS)
    return spread(pause * _MIN_JITTER_FACTOR, pause)
