"""The state of one execution of a task's function, and the rules that decide what each call does.

The function starts from the top after each wait and each failure. A "call" is a named step, wait or spawn,
and its "outcome" is what is stored when it ends. Calls that have an outcome return it, so the function gets
back to where it was. A "write" is an operation between steps, such as `emit`, that must happen only once.
When the execution has ended, `Stop` ends the function; `except Exception` does not catch it.

An execution either does the task's work or undoes a failed or cancelled task:

    working ──▶ ended            collecting_undos ──▶ undoing ──▶ ended

To undo a task, dura first replays its function to "collect" the undo steps that it registers (`undo_search`).
"""

from collections.abc import Callable, Iterable, KeysView, Mapping, Sequence, Set
from enum import Enum, auto
from typing import Final
lazy from ast import literal_eval

from dura.app.definitions.step_options import Undo, called_twice
from dura.app.replay.except_blocks import ExceptBlocks
from dura.app.replay.registered_undos import RegisteredUndos
from dura.app.replay.requeued_calls import RequeuedCalls
from dura.app.replay.skipped_calls import Skipping
from dura.app.replay.step_names import StepNames
from dura.base.reserved_names import RATE_STEP
from dura.base.runtime.lazy_attribute import on_first_use
from dura.base.states import OutcomeKind
from dura.records.step_outcomes import RAISING, Attempts, Ending, History, Stored, write_in

_PATCH: Final = "patched("
"""Prefix of the name under which the answer of a `ctx.patched` call is stored.

The name looks like a function call, so that it does not collide with a step's name.
"""


SKIPPED: Final = Stored(None, kind="skipped")
"""The outcome of a skipped call. It is never stored."""


class Stop(BaseException):
    """Raised inside a task's function to stop it once its run has ended. Do not catch it."""

    def __str__(self) -> str:
        """Explain the exception to people who see it in a debugger, or as the failure of another run."""
        return (
            "dura raises this exception to stop a task's function, for example when the task has to wait. "
            "That is normal, unless the exception makes a task or a thread fail. In that case, code that "
            "several tasks share has called dura on behalf of the task that started the code, and that "
            "task's run has ended. Start shared code outside of tasks, or with "
            "`contextvars.Context().run(...)`."
        )


class Phase(Enum):
    """The stage of an execution, which determines the calls that the task's function may make."""

    WORKING = auto()
    COLLECTING_UNDOS = auto()
    """The function is replayed only to register its undo steps, and makes no new calls."""
    UNDOING = auto()
    """Only the undo steps run."""
    ENDED = auto()


class Decision(Enum):
    """Whether a call that has no stored outcome is executed or skipped."""

    RUN = auto()
    SKIP = auto()


class _Progress(Enum):
    """What a run has finished since its function last got an outcome of an earlier run. See `is_past_history`."""

    NOTHING = auto()
    BEGUN_CALL = auto()
    """Only calls that an earlier run had begun."""
    NEW_CALL = auto()


WORKING, COLLECTING_UNDOS, UNDOING, ENDED = Phase
_NOTHING, _BEGUN_CALL, _NEW_CALL = _Progress
RUN, SKIP = Decision


def patch_name(step: str) -> str:
    """Return the argument of the `ctx.patched` call that is stored under the name `step`."""
    return str(literal_eval(step[len(_PATCH) : -1]))


class Replay:
    """The state of one execution: the task's history, and what its function has done since it started.

    Args:
        task_id: The task's id, for error messages.
        history: What earlier executions have stored.
        ending: How the task ends, if this execution runs its undo steps. None for a normal execution.
    """

    __slots__ = (
        "__dict__", "_asked", "_calls", "_delivered", "_finished", "_handlers", "_progress", "_replayed",
        "_requeued", "_seen_at", "ending", "has_late_result", "has_returned", "history", "phase", "skipping",
        "task_id", "undos",
    )  # fmt: skip

    names: StepNames = on_first_use(StepNames)
    _unchecked: set[str] = on_first_use(set)
    """The calls that changed code may not be allowed to make, so that no later run may take them for begun."""
    _answers: dict[str, bool] = on_first_use(dict)
    """The answers that this run has given to `ctx.patched` calls, by the names that they are stored under."""
    _withdrawn: set[str] = on_first_use(set)
    """Steps whose stored outcomes must no longer be returned to the function."""

    def __init__(self, task_id: str, history: History, ending: Ending | None = None) -> None:
        self.task_id, self.history, self.ending = task_id, history, ending
        self.phase = WORKING if ending is None else COLLECTING_UNDOS
        self.skipping = None if ending is None else Skipping()
        self.has_returned = False
        """Whether the task's function has returned. For a sync function, this is only set while undoing."""
        self.has_late_result = False
        """Whether a call has finished after the execution had ended, so that the function could not act on it."""
        self.undos = RegisteredUndos(history)
        self._asked: set[str] = set()
        self._calls: list[str] = []
        self._seen_at: dict[str, int] = {}
        self._delivered: dict[str, None] = {}
        self._finished: dict[str, str | None] = {}
        self._replayed: str | None = None
        """Name of the last call for which the function received an outcome of an earlier run."""
        self._progress = _NOTHING
        self._requeued = (
            None if history.requeued_from is None else RequeuedCalls(history, history.requeued_from)
        )
        self._handlers: ExceptBlocks | None = None

    # --- what the function has done -----------------------------------------------------------------------------------

    @property
    def asked(self) -> Set[str]:
        """The names of the calls that the function has made in this execution."""
        return self._asked

    @property
    def calls(self) -> Sequence[str]:
        """The names of the function's calls and writes so far, in order."""
        return self._calls

    @property
    def finished(self) -> Mapping[str, str | None]:
        """The kind of each outcome that this run has stored, in order. Values are not kept, as they can be large."""
        return self._finished

    @property
    def delivered(self) -> KeysView[str]:
        """The names of the calls whose outcomes the function has received, in that order."""
        return self._delivered.keys()

    @property
    def seen_at(self) -> Mapping[str, int]:
        """For each call, the number of calls that the function had made when it received that call's outcome.

        Until the function receives the outcome, the entry may hold the number at the time it was stored.
        """
        return self._seen_at

    # --- the phase ----------------------------------------------------------------------------------------------------

    @property
    def collects_undos(self) -> bool:
        """Whether the function is being replayed only to register its undo steps again."""
        return self.phase is COLLECTING_UNDOS

    def end(self) -> None:
        """End the execution, so that the function can make no further calls."""
        self.phase = ENDED

    def note_return(self) -> None:
        """Record in `has_returned` that the task's function has returned.

        A return after a normal run has ended does not count, because the function may only have returned
        because it was being stopped.
        """
        self.has_returned = self.ending is not None or self.phase is not ENDED

    def collect_again(self) -> None:
        """Reset the state, so that the function can be replayed once more to find its undo steps."""
        for calls in (self._asked, self._delivered, self._withdrawn):
            calls.clear()
        self.undos.clear()
        self.names.count_again()
        self.skipping, self._replayed = Skipping(), None
        if self._requeued is not None:
            self._requeued.move_on()

    def begin_undoing(self) -> list[Undo]:
        """Switch to the phase `UNDOING`, and return the undo steps in reverse order of registration."""
        if self.phase is ENDED:
            raise Stop
        self.phase = UNDOING
        self._asked.difference_update(self.undos.registered)
        self._withdrawn.clear()
        return list(self.undos.registered.values())[::-1]

    # --- calls --------------------------------------------------------------------------------------------------------

    def allows(self, name: str) -> bool:
        """Whether the function may make the call `name` now.

        No call is allowed after the execution has ended. While undo steps run, only they are allowed. Any
        other call would come from a thread that the function left running.
        """
        return self.phase is not ENDED and (self.phase is not UNDOING or name in self.undos.registered)

    def begin(self, name: str, what: str = "step", was: str | None = None, *, again: bool = False) -> str:
        """Record that the function makes a call, and return the name under which its outcome is stored.

        Args:
            name: The call's name.
            what: The kind of call, such as "step", for the error message.
            was: The call's former name, if it was renamed. Its outcome may be stored under that name.
            again: If True, allow a name that this execution has already used, as when the function waits
                twice for the same task's result.

        Raises:
            InvalidValue: This execution has already used the name, and `again` is False.
        """
        if name in self._asked and not again:
            raise called_twice(what, name, self.task_id)
        self._asked.add(name)
        if was is not None or self.history.later_names:
            self._asked.add(name := self.stored_name(name, was))
        self._calls.append(name)
        if self._handlers is not None:
            self._handlers.note_call(name)
        return name

    def take_back(self, name: str) -> None:
        """Free the name of a call that was rolled back, so that a later call can use it."""
        self._asked.discard(name)

    def note_check(self, name: str, *, is_passed: bool) -> None:
        """Record whether a call that may be new in the task's past has passed the check of changed code."""
        (self._unchecked.discard if is_passed else self._unchecked.add)(name)

    def has_reached(self, name: str) -> bool:
        """Whether the function has reached the stored call `name`, possibly under a new name.

        A `ctx.on_exit` step is reached only at the end of its block.
        """
        if name in self._delivered:
            return True
        return name not in self.undos.registered if name in self._asked else name in self.names.first_names

    def stored_name(self, name: str, was: str | None = None) -> str:
        """Return the name under which earlier runs stored a step that may have been renamed.

        `was` is the step's former name. Earlier runs may have used older code than this one, or newer code.
        """
        history = self.history
        if name in history.outcomes:
            return name
        if was is not None and was in history.outcomes:
            return was
        later = history.later_names.get(was or name)
        return name if later is None or later in self._asked else later

    # --- outcomes -----------------------------------------------------------------------------------------------------

    def call(self, name: str) -> Stored | Decision:
        """Return the stored outcome of the call `name`, or else whether to `RUN` or `SKIP` the call.

        A call is only skipped in a replay that collects undo steps. See `undo_search.skip`.
        """
        found = self.history.outcomes.get(name)
        if found is not None and found.kind != OutcomeKind.CANCELLED and name not in self._withdrawn:
            return found
        if self.phase is COLLECTING_UNDOS and self.ending is not None and name not in self.ending.may_run:
            return SKIP
        return RUN

    def write(self, name: str) -> Stored | Decision:
        """Record a call between steps that must take effect only once, such as `emit`, and say what to do.

        Returns the stored outcome if an earlier run has made this write, and otherwise `RUN` or `SKIP`.
        Skipping a write never stops the function.

        A write in a `finally` block is skipped if the task is only being suspended. If the task is being
        undone, the write is made, because the function is leaving the block for the last time.
        """
        self._calls.append(name)
        if self._handlers is not None:
            self._handlers.note_call(name)
        if (found := self.history.writes.get(name)) is not None:
            self._delivered[name] = None
            if self._requeued is None or not self._requeued.has_just_passed():
                self._progress = _NOTHING
            return found
        if self.phase is ENDED or self.phase is UNDOING:
            return SKIP
        return SKIP if self.skipping is not None and self.skipping.holds_back_writes() else RUN

    def patch(self, name: str) -> tuple[str, bool | None]:
        """Record a `ctx.patched` call, and return its stored name and its earlier answer (None if it has none)."""
        step = f"{_PATCH}{name!r})"
        # Only the first `ctx.patched` call with this name is recorded as a write. A repeated call could be
        # anywhere in the function, so it does not show how far earlier runs got.
        found = self.write(step) if self.names.numbered(step) == step else self.history.writes.get(step)
        return step, bool(write_in(found)[0]) if isinstance(found, Stored) else self._answers.get(step)

    def note_answer(self, step: str, answer: bool) -> bool:
        """Record what a `ctx.patched` call returns, and return that answer.

        If another thread has already recorded an answer for `step`, that answer is kept and returned.
        """
        return self._answers.setdefault(step, answer)

    def is_past_history(self, retrying: Callable[[], Iterable[str]]) -> bool:
        """Whether the replay has caught up, so that no earlier run got further than the function is now.

        `retrying` returns the names of the steps that have begun and not finished.
        """
        history, finished = self.history, self._progress is not _NOTHING
        requeued = self._requeued
        followers = () if requeued is None else requeued.followers()
        if not all(self.has_reached(step) or step in history.unreached for step in followers):
            return False
        if self._progress is _NEW_CALL:
            return True
        # Look for stored outcomes that the function has not reached. There are none if this run has just
        # finished a call that an earlier run began. Concurrent code may still have unfinished calls, which
        # are checked below.
        for step, outcome in () if finished else reversed(history.outcomes.items()):
            # Search back to the outcome that was replayed last, and not just to any that was replayed. The
            # stored order can differ from the code's: if a deploy inserts B between the finished steps A and
            # C, it is A, C, B.
            if step == self._replayed:
                break
            # `has_reached` also covers calls that an async function has made but has no outcome for yet.
            if not (outcome.kind == OutcomeKind.TIMER or self.has_reached(step) or step in history.unreached):
                return False
        # A graceful shutdown may have stopped the last run at a call that this replay has not reached. If
        # that run also registered an undo step that this replay has not, the replay is still behind.
        stopped_at = () if finished else self.history.stopped_at.open
        if stopped_at and self._asked.isdisjoint(stopped_at) and self.undos.unregistered():
            return False
        waits = (step for step in history.reached_waits() if step != RATE_STEP)
        # A requeue leaves some calls without an outcome. Those that come after the outcome replayed last show
        # that an earlier run got further.
        left_open = () if requeued is None else requeued.left_open(self._replayed)
        known = (
            *(() if finished else (*history.last_writes, *history.in_progress, *left_open)),
            *waits,
        )
        return all(map(self.has_reached, known)) and all(map(self.has_reached, retrying()))

    def earlier(self, name: str) -> Stored | None:
        """Return the outcome that an earlier run stored for a call, or None. A cancellation is an outcome too.

        The result is also None after `withdraw` has been called for the name.
        """
        return None if name in self._withdrawn else self.history.outcomes.get(name)

    def withdraw(self, name: str) -> None:
        """Stop returning the outcome that an earlier run stored for the step `name`."""
        if name in self.history.outcomes:
            self._withdrawn.add(name)

    def record(self, step: str, outcome: Stored | None) -> None:
        """Update the state after a step's outcome has been committed or deleted.

        Args:
            step: The step's name.
            outcome: The committed outcome, or None if the outcome was deleted.
        """
        if outcome is None:
            self._finished.pop(step, None)
            return
        history, kind = self.history, outcome.kind
        if kind is not None:
            if kind in (OutcomeKind.STEP_SPAWN, OutcomeKind.WRITE):
                return
            self._seen_at[step] = len(self._calls)
        self._finished[step] = kind
        if self.phase is ENDED:
            self.has_late_result = True
        is_new = step not in history.waits and step not in history.attempts
        if is_new:
            self._progress = _NEW_CALL
        elif self._progress is _NOTHING:
            self._progress = _BEGUN_CALL
        if kind in RAISING or history.requeued_from is not None:
            self._note_passing(step, kind, moves_on=is_new)

    def note_delivery(self, name: str) -> None:
        """Record that the function has received the stored outcome of the call `name`."""
        self._delivered[name], self._seen_at[name] = None, len(self._calls)
        history = self.history
        if name in history.outcomes and name not in self._finished:
            # If this run has finished steps before reaching this old outcome, a deploy has inserted them.
            # They do not show that the replay has caught up.
            self._replayed, self._progress = name, _NOTHING
            if (kind := history.outcomes[name].kind) in RAISING or history.requeued_from is not None:
                self._note_passing(name, kind, moves_on=True)
        if self.skipping is not None:
            self.skipping.note_delivery()

    def _note_passing(self, step: str, kind: str | None, *, moves_on: bool) -> None:
        """Tell `ExceptBlocks` if the call `step` has failed, and tell `RequeuedCalls` that the call has ended.

        `moves_on` says whether this outcome shows that the function has gone on to other work, beyond the
        calls that a requeue made it repeat.
        """
        if has_failed := kind in RAISING:
            self._handlers = self._handlers or ExceptBlocks()
            self._handlers.note_failure(step)
        if self._requeued is not None:
            self._requeued.note(step, self.names.key_name(step), has_failed=has_failed, moves_on=moves_on)

    def handled_failures(self) -> dict[str, str]:
        """Map each call made in an `except` or `finally` block to the failed call that led to the block."""
        return {} if self._handlers is None else self._handlers.handled.copy()

    def note_spawned_before(self, step: str) -> None:
        """Record that a `spawn` call was matched with a task that an earlier run has spawned."""
        self._delivered[step] = None
        if step in self.history.outcomes:
            self._replayed, self._progress = step, _NOTHING

    def record_attempts(self, step: str, attempts: Attempts) -> None:
        """Update the history with a step's attempt counters, after they have been committed."""
        self.history.attempts[step] = attempts

    def note_series(self, name: str) -> None:
        """Record that the store may have spawns of the series `name` from now on."""
        self.history.series.setdefault(name, [])

    def forget_wait(self, name: str) -> None:
        """Forget a stored wait that precedes the task's function, because this run has dealt with it."""
        if name in self.history.waits:
            del self.history.waits[name]

    # --- how far the function has come --------------------------------------------------------------------------------

    def has_begun(self) -> bool:
        """Whether the task's function has made a call in this or any earlier run.

        A wait for the task's rate limit does not count, because it happens before the function starts.
        """
        history = self.history
        return bool(
            self._asked or history.outcomes or history.step_spawns or history.attempts or history.open_waits()
        )

    def has_got_all_results(self) -> bool:
        """Whether the function has received every step result that this run has stored.

        It may not have if a step that runs concurrently finishes after the function has ended.
        """
        return all(step in self._delivered for step, kind in self._finished.copy().items() if kind is None)

    def unreached(self) -> list[str]:
        """Return the steps that earlier runs have finished and that this execution has not called."""
        return sorted(set(self.history.finished_calls(self.undos.names())) - self._asked)

    def open_calls(self) -> set[str]:
        """Return the calls that the function has begun in this execution, and that have no outcome."""
        return self._asked.difference(
            self.history.outcomes, self._finished, self.undos.registered, self._unchecked
        )

    def last_finished(self) -> str | None:
        """Return the last call that earlier runs have finished, other than an undo step."""
        return next(self.history.finished_calls(self.undos.names()), None) if self.history.outcomes else None

    def has_used(self, name: str) -> bool:
        """Whether an earlier run continued past the outcome of `name`, and so must have used its value.

        The evidence is a later outcome, or a later call at which that run stopped.
        """
        owed = self.history.stopped_at
        return name in self.history.outcomes and (
            self.last_finished() != name or (owed.after == name and bool(owed.open))
        )
