"""All errors that dura raises.

A message says what happened, to which object, and what to do next. Programs can rely on the class and the attributes of an error, not
on its text.
"""

from __future__ import annotations

import reprlib
import sys
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, TypeVar

from dura.clock import system_clock

if TYPE_CHECKING:
    from dura.text.durations import Duration

E = TypeVar("E", bound=BaseException)

_OWN_PACKAGES: Final = sys.stdlib_module_names | {"dura"}

_BRIEF: Final = reprlib.Repr()
_BRIEF.maxlevel, _BRIEF.maxstring, _BRIEF.maxother = 5, 80, 80

UNREADABLE: Final = (
    ArithmeticError, AssertionError, AttributeError, LookupError, RecursionError, TypeError, ValueError,
)  # fmt: skip
"""What reading a damaged value can raise, for example if it is NULL, has the wrong type, or is not a time or JSON."""


def from_callers_code(error: BaseException) -> bool:
    """Whether the application's code raised an exception: the handler of a signal, or a function that it passed in."""
    entry = error.__traceback__
    while entry is not None:
        module = str(entry.tb_frame.f_globals.get("__name__"))
        if module.partition(".")[0] not in _OWN_PACKAGES:
            return True
        entry = entry.tb_next
    return False


def raised_by_dura(*classes: type[E]) -> tuple[type[E], ...]:
    """For an `except` clause: these classes, unless the application's code raised the exception.

    A signal's handler may raise anything between any two instructions of the main thread, for example a timeout that derives from
    ValueError. It must not be taken for a damaged value.
    """
    error = sys.exc_info()[1]
    return () if error is None or from_callers_code(error) else classes


def shown(value: object) -> str:
    """A wrong value for a message, of limited length."""
    try:
        # The whole repr of a container can be huge, since its parts may be shared.
        return (_BRIEF.repr(value) if type(value) in (list, tuple, dict) else repr(value))[:80]
    except Exception:  # noqa: BLE001 - a user's __repr__ may raise anything, and so does that of a very large int
        return f"a value of type {type(value).__name__}"


class EngineError(Exception):
    """Base class of every error of the engine."""

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, unpickling calls the class with `args`, which are not the arguments of every subclass.
        return _unpickled, (type(self), self.args), vars(self)


def _unpickled(kind: type[EngineError], args: tuple[Any, ...]) -> EngineError:
    error = kind.__new__(kind)
    error.args = args
    return error


class TaskNotFound(EngineError):
    """The task or run is not in the store: it was never spawned, or cleanup removed it."""

    @classmethod
    def of(cls, task_id: str) -> TaskNotFound:
        """The error for a task id that is not in the store."""
        return cls(
            f"task {task_id or '(empty)'} does not exist: it was never spawned in this store, or cleanup removed it"
        )


class TaskCancelledError(EngineError):
    """The task was cancelled. Its handler should stop; nothing that it does is stored."""


class InvalidRunState(EngineError):
    """The run is not in a state that permits the operation."""


class LeaseLost(InvalidRunState):
    """The caller's claim is no longer live: its lease has expired and the run was taken back, or the claim was ended.

    The caller should stop. Nothing that it writes with this claim is stored.
    """


class ActionRefused(InvalidRunState):
    """An operator's action does not fit the present state of its target, which `present` contains."""

    def __init__(self, message: str, *, present: str | None = None, superseded: bool = False) -> None:
        super().__init__(message)
        self.present = present
        """For example `completed`; None if it does not apply."""
        self.superseded = superseded
        """Whether the task has another run or claim than the one that the operator saw."""


class StepConflict(EngineError):
    """One step name was used for two different things, for example to wait for two different events."""


class KeyConflict(EngineError):
    """An idempotency key was used for tasks of two different names. Nothing was spawned."""


class TransactionError(EngineError):
    """A call is not possible inside the caller's open transaction, or a transaction was used after its end."""


class InvalidValue(EngineError, ValueError):
    """An argument is outside what the engine accepts."""


class NotStorable(InvalidValue, TypeError):
    """A value cannot be stored as JSON (an unknown type, NaN, Infinity, a cycle)."""


class Unfit(EngineError):
    """A stored value does not fit what today's code declares: parameters of a task, or the result of a step.

    The task is left to workers whose code the value fits.
    """

    subject = ""
    """The words for the value with which the message begins, if it does."""
    wait: tuple[str, str | None] | None = None
    """If the value is an event's payload: the step that has waited for it, and the form (JSON) that it expects."""

    def about(self, subject: str) -> str:
        """The message, with other words for the value."""
        return subject + str(self)[len(self.subject) :] if self.subject else str(self)


class InvalidFilter(InvalidValue):
    """A filter line cannot be understood, for example because of an unknown field. `start` and `end` say where."""

    def __init__(self, message: str, *, start: int, end: int) -> None:
        super().__init__(message)
        self.start = start
        """Index of the first wrong character."""
        self.end = end
        """Index after the last one."""


class PoolFailed(EngineError):
    """A process of a pool cannot be started, which ends the pool; or its hook `serving` cannot open, which fails an attempt."""


class StoreError(EngineError):
    """The store file cannot be used. `path` names it; the message says what to do next."""

    def __init__(self, message: str, *, path: str | None = None, disconnected: bool = False) -> None:
        super().__init__(message)
        self.path = path
        """The file that the error is about."""
        self.disconnected = disconnected
        """Whether the cause is a connection to a server that broke, or could not be made."""


class StoreNotFound(StoreError):
    """The file does not exist, and the caller did not ask for a new one."""


class NotADuraStore(StoreError):
    """The file is not a dura store: it is not an SQLite database, or has other tables."""


class StoreNeedsUpgrade(StoreError):
    """An older dura wrote the file, and the caller did not allow an upgrade."""


class StoreTooNew(StoreError):
    """A newer dura wrote the file, or upgraded it while this program had it open."""


class StoreMoved(StoreError):
    """`dura copy` is moving the store, or has moved it. Nothing was written; the message names the other address."""

    def __init__(
        self, message: str, *, path: str | None = None, disconnected: bool = False, for_good: bool = False
    ) -> None:
        super().__init__(message, path=path, disconnected=disconnected)
        self.for_good = for_good
        """Whether the copy has finished. Until then, it may be called off."""


class StoreBusy(StoreError):
    """A lock was not free, or the server not reachable, within the busy timeout. Nothing was written; the call can be repeated."""


class DamagedValue(StoreError):
    """The store holds a value that cannot be read. `dura check` says in which table, column and row."""


class CommitUnknown(StoreError):
    """The disk or the connection failed during a commit: whether the operation happened is not known until it is read back."""


class GiveUp(Exception):
    """Raise it in a step or a task that cannot succeed, to end it without further attempts."""


class RetryAfter(Exception):
    """Raise it in a step or a task to say when the next attempt may begin, for example if a server asks for a pause.

    Args:
        seconds: How long to wait, or until when: a duration, a datetime with a time zone, or the text of a `Retry-After` header.
        reason: Why, for people.

    Raises:
        ValueError: It is none of these. Like any other exception, that costs an attempt.
    """

    until: datetime | None = None
    """When the next attempt may begin, if that was given."""

    def __init__(self, seconds: Duration | datetime, reason: str = "") -> None:
        from dura.text.moments import parse_pause  # Few programs need it.

        try:
            pause = parse_pause(seconds)
        except raised_by_dura(ValueError) as error:
            raise ValueError(f"RetryAfter cannot tell how long to wait: {error}") from None
        self.until = pause if isinstance(pause, datetime) else None
        self.seconds: float = (
            (pause - system_clock()).total_seconds() if isinstance(pause, datetime) else pause
        )
        when = f"in {self.seconds:g} s" if self.until is None else f"at {self.until.isoformat(' ')}"
        super().__init__(reason or f"try again {when}")

    def __reduce__(self) -> tuple[Any, ...]:
        """A step may raise it in a process of its own. By default, pickle would pass the message as `seconds`."""
        return Exception.__new__, (type(self), *self.args), vars(self)


class StepFailed(EngineError):
    """All attempts of a step have failed. That is stored, so the step raises the same error each time the function starts from the top.

    Its `__cause__` is the last exception. In a replay, that has only its class, its text and its small attributes.
    """

    def __init__(self, step: str, kind: str, message: str) -> None:
        super().__init__(f"step {step!r} failed: {kind}: {message}")
        self.step = step
        self.kind = kind
        """The class of the last exception."""
        self.message = message
        """Its text."""


class StepTimeout(EngineError):
    """A step took longer than its timeout."""


class DeadlineExceeded(EngineError):
    """The task did not end by its deadline."""


class EventTimeout(EngineError, TimeoutError):
    """What a task waited for did not come in time, and there is no default."""


class TaskFailed(EngineError):
    """The task whose result was requested has failed, or was cancelled."""

    def __init__(
        self, text: str, *, task_id: str, kind: str | None, message: str = "", index: int | None = None
    ) -> None:
        super().__init__(text)
        self.task_id = task_id
        self.kind = kind
        """The class of the exception that failed it; None if it was cancelled."""
        self.message = message
        """Its text."""
        self.index = index
        """The place of its item, if `ctx.map` or `ctx.try_map` has spawned it."""


class AlreadyAnswered(EngineError):
    """Somebody has answered the question before."""

    def __init__(self, message: str, *, by: str | None, at: str) -> None:
        super().__init__(message)
        self.by = by
        """Who answered; None if a program did."""
        self.at = at
        """When it was answered, in the store's time format."""


class WorkflowSuspended(BaseException):
    """Stops a handler whose run has been parked. Let it pass through the handler; the worker catches it.

    It derives from BaseException so that `except Exception` does not catch it (in dura 1.3.0, it was an EngineError).
    """
