"""The state of one execution of a task's function, and the rules that decide what each call does.

The function starts from the top after each wait and each failure. A "call" is a named step, wait or spawn,
and its "outcome" is what is stored when it ends. Calls that have an outcome return it, so the function gets
back to where it was. A "write" is an operation between steps, such as `emit`, that must happen only once.
When the execution has ended, `Stop` ends the function; `except Exception` does not catch it.

An execution either does the task's work or undoes a failed or cancelled task:

    working ──▶ ended            collecting_undos ──▶ undoing ──▶ ended

To undo a task, dura first replays its function to "collect" the undo steps that it registers. That replay
must have no new effects. If a deploy has inserted a step before an undo step that has to run, the inserted
step is skipped, and the function gets a placeholder as its result. If the function uses the placeholder, it
stops there.
"""

import sys
from collections.abc import Callable, Container, Iterable, KeysView, Mapping, Sequence, ValuesView
from enum import Enum, auto
from itertools import dropwhile
from typing import Final
lazy from ast import literal_eval

from dura.app.definitions.step_options import StepCall, Undo, called_twice
from dura.app.replay.except_blocks import ExceptBlocks
from dura.app.replay.placeholders import Placeholder
from dura.app.replay.requeued_calls import _MAX_OPEN_CALLS, RequeuedCalls
from dura.app.replay.undo_registrations import UndoRegistrations
from dura.base.reserved_names import RATE_STEP, next_result_step
from dura.base.runtime.lazy_attribute import on_first_use
from dura.base.states import OutcomeKind
from dura.errors import Unfit
from dura.records.constants import NOT_STEPS
from dura.records.step_outcomes import (
    CANCELLED,
    FAILED_CALLS,
    Attempts,
    Ending,
    History,
    Owed,
    Stored,
    UndoChanges,
    UndoKind,
    write_in,
)

_RAISING: Final = (*FAILED_CALLS, OutcomeKind.TIMEOUT)

_PATCH: Final = "patched("
"""Prefix of the name under which the answer of a `ctx.patched` call is stored.

The name looks like a function call, so that it does not collide with a step's name.
"""


_MAX_SKIPPED_CALLS: Final = 100
"""Maximum number of calls that may be skipped in a row. Beyond that, the function may be in an endless loop."""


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


WORKING, COLLECTING_UNDOS, UNDOING, ENDED = Phase
RUN, SKIP = Decision


def patch_name(step: str) -> str:
    """Return the argument of the `ctx.patched` call that is stored under the name `step`."""
    return str(literal_eval(step[len(_PATCH) : -1]))


def _do_nothing() -> None:
    """Take the place of an undo step's function after `Replay.forget_undo_calls` has dropped it."""


class Skipping:
    """Tracks the calls that were skipped while a function was replayed to find its undo steps."""

    def __init__(self) -> None:
        self.needs: str | None = None
        """The first skipped call whose result the function needed in order to continue."""
        self.is_unsure = False
        """Whether the replay has dropped an undo step that followed a skipped call, but that may be needed."""
        self.inserted: list[str] = []
        """The skipped calls that a deploy has presumably inserted, as earlier runs got further without them."""
        self.in_a_row: list[str] = []
        """The calls that were skipped since the function last received a stored outcome."""
        self.is_past_the_end = False
        self.is_ahead = False
        """Whether the function has got the result of a task that no earlier run had received."""


class Replay:
    """The state of one execution: the task's history, and what its function has done since it started.

    Args:
        task_id: The task's id, for error messages.
        history: What earlier executions have stored.
        ending: How the task ends, if this execution runs its undo steps. None for a normal execution.
    """

    __slots__ = (
        "__dict__", "_asked", "_calls", "_delivered", "_finished", "_handlers", "_has_finished",
        "_has_new_outcome", "_replayed", "_requeued", "_seen_at", "ending", "has_late_result", "has_returned",
        "history", "phase", "registrations", "skipping", "task_id", "waived",
    )  # fmt: skip

    _unchecked: set[str] = on_first_use(set)
    """The calls that changed code may not be allowed to make, so that no later run may take them for begun."""
    _answers: dict[str, bool] = on_first_use(dict)
    """The answers that this run has given to `ctx.patched` calls, by the names that they are stored under."""
    _withdrawn: set[str] = on_first_use(set)
    """Steps whose stored outcomes must no longer be returned to the function."""
    _undos: dict[str, Undo] = on_first_use(dict)
    """The registered undo steps by name, in the order of their registration."""
    _exits: set[str] = on_first_use(set)
    """Names of the `ctx.on_exit` steps. Each counts as an undo step until the function leaves its block."""
    _spawned_at: dict[str, int] = on_first_use(dict)
    """For each spawn that got its record only later, the number of calls that the function had made before it."""
    irreversible: dict[str, StepCall] = on_first_use(dict)
    """The steps that were called with `irreversible=True`, by the names that they are stored under."""
    task_waits: dict[str, tuple[str, str]] = on_first_use(dict)
    """The event of each wait for other tasks that an ordinary function has made, by the wait's name."""
    once: set[str] = on_first_use(set)
    """The steps with `once=True` that this execution has begun."""
    _counts: dict[str, int] = on_first_use(dict)
    """How often each name has been used, so that a repeated call gets a new name such as `name #2`."""
    _missed_waits: dict[str, int] = on_first_use(dict)
    """How many waits for each event have ended without it, by the name of the first wait."""
    _key_names: dict[str, str] = on_first_use(dict)
    """Maps each step's current name to the name from which its idempotency key was made."""
    _renamed: dict[str, str] = on_first_use(dict)
    """Maps each former name to the first step that has given it with `was=`."""

    def __init__(self, task_id: str, history: History, ending: Ending | None = None) -> None:
        self.task_id, self.history, self.ending = task_id, history, ending
        self.phase = WORKING if ending is None else COLLECTING_UNDOS
        self.skipping = None if ending is None else Skipping()
        self.has_returned = False
        """Whether the task's function has returned. For a sync function, this is only set while undoing."""
        self._asked: set[str] = set()
        """Names of the calls that the function has made in this execution."""
        self._calls: list[str] = []
        """Names of the function's calls and writes, in the order in which it made them."""
        self._seen_at: dict[str, int] = {}
        """Maps each call to the number of calls that the function had made when it received that call's outcome.

        Until the function receives the outcome, the entry may hold the number at the time it was stored.
        """
        self._delivered: dict[str, None] = {}
        """Names of the calls whose outcomes the function has received, in that order."""
        self._finished: dict[str, str | None] = {}
        """The kind of each outcome that this run has stored, in order. Values are not kept, as they can be large."""
        self._replayed: str | None = None
        """Name of the last call for which the function received an outcome of an earlier run."""
        self._has_finished = False
        """Whether this run has stored an outcome since the function last got a result of an earlier run.

        That is a sign that the replay has caught up (see `is_past_history`).
        """
        self._has_new_outcome = False
        """Whether this run has finished a new call since the function last got a result of an earlier run.

        A call is new if no earlier run had begun it.
        """
        self._requeued = (
            None if history.requeued_from is None else RequeuedCalls(history, history.requeued_from)
        )
        self._handlers: ExceptBlocks | None = None
        self.registrations: UndoRegistrations | None = None
        """What the store has yet to learn about the undo steps. It is None until the function registers one."""
        self.has_late_result = False
        """Whether a call has finished after the execution had ended, so that the function could not act on it."""
        self.waived: Sequence[str] = ()
        """The undo steps that do not run, because an irreversible step has finished after them."""

    # --- the phase ----------------------------------------------------------------------------------------------------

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
        for calls in (self._asked, self._delivered, self._undos, self._exits, self._counts, self._withdrawn):
            calls.clear()
        self._missed_waits.clear()
        self.skipping, self._replayed = Skipping(), None
        if self._requeued is not None:
            self._requeued.move_on()

    def begin_undoing(self) -> list[Undo]:
        """Switch to the phase `UNDOING`, and return the undo steps in reverse order of registration."""
        if self.phase is ENDED:
            raise Stop
        self.phase = UNDOING
        self._asked.difference_update(self._undos)
        self._withdrawn.clear()
        return list(reversed(self._undos.values()))

    # --- names --------------------------------------------------------------------------------------------------------

    def allows(self, name: str) -> bool:
        """Whether the function may make the call `name` now.

        No call is allowed after the execution has ended. While undo steps run, only they are allowed. Any
        other call would come from a thread that the function left running.
        """
        return self.phase is not ENDED and (self.phase is not UNDOING or name in self._undos)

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

    def has_asked(self, name: str) -> bool:
        """Whether the function has made the call `name` in this execution."""
        return name in self._asked

    def has_reached(self, name: str) -> bool:
        """Whether the function has reached the stored call `name`, possibly under a new name.

        A `ctx.on_exit` step is reached only at the end of its block.
        """
        if name in self._delivered:
            return True
        return name not in self._undos if name in self._asked else name in self._key_names.values()

    @property
    def calls(self) -> Sequence[str]:
        """The names of the function's calls and writes so far, in order."""
        return self._calls

    @property
    def first_names(self) -> ValuesView[str]:
        """The names from which the steps' idempotency keys were made, in order of first use."""
        return self._key_names.values()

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

    def first_name(self, name: str, was: str | None) -> str:
        """Return a step's original name, before any rename. Its idempotency key is made from that name.

        Raises:
            Unfit: `was` is given, but this execution has already made the step's key from another name.
                That happens if `ctx.step_key` was called without `was`.
        """
        first = self.history.former_names.get(was or name, was or name)
        if self._key_names.setdefault(name, first) != first and was is not None:
            raise Unfit(
                f"step {name!r} was renamed, so its key needs the former name too: "
                f"ctx.step_key(Step({name!r}, was={was!r}))."
            )
        return self._key_names[name]

    def shares_former_name(self, name: str, first_name: str) -> bool:
        """Whether another step has the key of the step `name`, which was renamed from `first_name`."""
        is_reused = first_name in self._asked and name not in self._asked
        return name != first_name and (self._renamed.setdefault(first_name, name) != name or is_reused)

    def numbered(self, name: str) -> str:
        """Return a unique step name for the next use of `name`: first `name`, then `name #2`, and so on."""
        count = self._counts[name] = self._counts.get(name, 0) + 1
        return name if count == 1 else f"{name} #{count}"

    def waiting_again(self, name: str) -> str:
        """Return the step name for a wait for a task's result: `name`, or a new name if that wait has timed out.

        Under the old name, the new wait would only get the stored timeout again.
        """
        while name in self._counts:
            name = next_result_step(name)
        return name

    def note_timeout(self, name: str) -> None:
        """Record that a wait for a task's result has timed out, so that the next wait gets a new name."""
        self._counts[name] = 1

    def event_step(self, name: str) -> str:
        """Return the step name for a wait for an event: `name`, or `name #2` if one wait has ended without it."""
        return f"{name} #{self._missed_waits[name] + 1}" if name in self._missed_waits else name

    def note_missed_event(self, name: str) -> None:
        """Record that a wait has ended without its event, so that the function may wait for the event again."""
        self._missed_waits[name] = self._missed_waits.get(name, 0) + 1

    # --- outcomes -----------------------------------------------------------------------------------------------------

    def call(self, name: str) -> Stored | Decision:
        """Return the stored outcome of the call `name`, or else whether to `RUN` or `SKIP` the call.

        A call is only skipped in a replay that collects undo steps. See `skip`.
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
                self._has_finished = self._has_new_outcome = False
            return found
        skipping = self.skipping
        follows_skipped = skipping is not None and bool(
            skipping.in_a_row or skipping.is_past_the_end or (skipping.is_ahead and sys.exception() is None)
        )
        return SKIP if follows_skipped or self.phase is ENDED or self.phase is UNDOING else RUN

    def patch(self, name: str) -> tuple[str, bool | None]:
        """Record a `ctx.patched` call, and return its stored name and its earlier answer (None if it has none)."""
        step = f"{_PATCH}{name!r})"
        # Only the first `ctx.patched` call with this name is recorded as a write. A repeated call could be
        # anywhere in the function, so it does not show how far earlier runs got.
        found = self.write(step) if self.numbered(step) == step else self.history.writes.get(step)
        return step, bool(write_in(found)[0]) if isinstance(found, Stored) else self._answers.get(step)

    def note_answer(self, step: str, answer: bool) -> bool:
        """Record what a `ctx.patched` call returns, and return that answer.

        If another thread has already recorded an answer for `step`, that answer is kept and returned.
        """
        return self._answers.setdefault(step, answer)

    def dropped_patches(self) -> list[str]:
        """Return the stored names of the `ctx.patched` calls that once returned False and are now missing.

        A call is missing if this run has not made it, for example because a deploy has removed it.
        """
        unasked = (each for each in self.history.writes.items() if each[0] not in self._delivered)
        return [step for step, found in unasked if step in self.history.patches and not write_in(found)[0]]

    def is_past_history(self, retrying: Callable[[], Iterable[str]]) -> bool:
        """Whether the replay has caught up, so that no earlier run got further than the function is now.

        `retrying` returns the names of the steps that have begun and not finished.
        """
        history, finished = self.history, self._has_finished
        requeued = self._requeued
        followers = () if requeued is None else requeued.followers()
        if not all(self.has_reached(step) or step in history.unreached for step in followers):
            return False
        if self._has_new_outcome:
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
        stopped_at = () if finished else self._owed_before().open
        if stopped_at and self._asked.isdisjoint(stopped_at) and self.unregistered():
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
        elif (kind := outcome.kind) is None or kind not in (OutcomeKind.STEP_SPAWN, OutcomeKind.WRITE):
            self._finished[step] = kind
            self.has_late_result |= self.phase is ENDED
            if kind is not None:
                self._seen_at[step] = len(self._calls)
            self._has_finished, history = True, self.history
            is_new = step not in history.waits and step not in history.attempts
            self._has_new_outcome |= is_new
            if kind in _RAISING or history.requeued_from is not None:
                self._note_passing(step, kind, moves_on=is_new)

    def _note_passing(self, step: str, kind: str | None, *, moves_on: bool) -> None:
        """Tell `ExceptBlocks` if the call `step` has failed, and tell `RequeuedCalls` that the call has ended.

        `moves_on` says whether this outcome shows that the function has gone on to other work, beyond the
        calls that a requeue made it repeat.
        """
        if has_failed := kind in _RAISING:
            self._handlers = self._handlers or ExceptBlocks()
            self._handlers.latest_failure = step
        if self._requeued is not None:
            self._requeued.note(
                step, self._key_names.get(step, step), has_failed=has_failed, moves_on=moves_on
            )

    def handled_failures(self) -> dict[str, str]:
        """Map each call made in an `except` or `finally` block to the failed call that led to the block."""
        return {} if self._handlers is None else self._handlers.handled.copy()

    @property
    def finished(self) -> KeysView[str]:
        """The steps whose outcomes this run has stored."""
        return self._finished.keys()

    @property
    def delivered(self) -> KeysView[str]:
        """The names of the calls whose outcomes the function has received, in that order."""
        return self._delivered.keys()

    def note_spawned_before(self, step: str) -> None:
        """Record that a `spawn` call was matched with a task that an earlier run has spawned."""
        self._delivered[step] = None
        if step in self.history.outcomes:
            self._replayed, self._has_finished, self._has_new_outcome = step, False, False

    def attempts(self, step: str) -> Attempts:
        """Return a step's attempt counters. `step` is the step's original name, before any rename."""
        return self.history.attempts.get(step) or Attempts()

    def record_attempts(self, step: str, attempts: Attempts) -> None:
        """Update the history with a step's attempt counters, after they have been committed."""
        self.history.attempts[step] = attempts

    def has_begun(self) -> bool:
        """Whether the task's function has made a call in this or any earlier run.

        A wait for the task's rate limit does not count, because it happens before the function starts.
        """
        history = self.history
        return bool(
            self._asked or history.outcomes or history.step_spawns or history.attempts or self.waits()
        )

    def stands_at_call(self) -> bool:
        """Whether a replay would stop exactly at the function's latest call.

        That is so if it is the only unfinished call, and the function has reached all steps that earlier runs
        have finished.
        """
        return bool(self._calls) and self.owed().open == self._calls[-1:] and not self.unreached()

    def follows_result(self) -> bool:
        """Whether the function's latest call has finished, and the function has registered no undo step since."""
        if not self._calls or (call := self._calls[-1]) in self._undos or call in self._exits:
            return False
        return call in self._finished or call in self.history.outcomes

    def has_got_all_results(self) -> bool:
        """Whether the function has received every step result that this run has stored.

        It may not have if a step that runs concurrently finishes after the function has ended.
        """
        return all(step in self._delivered for step, kind in self._finished.copy().items() if kind is None)

    def waits(self) -> set[str]:
        """The calls that the function was waiting for when this run began."""
        return self.history.waits.keys() - {RATE_STEP}

    def unhandled_failures(self) -> list[str]:
        """Return the calls that failed or timed out and after which the function made no further call.

        For example, several calls in one `gather` may fail. The call whose outcome was stored last is never
        included.

        A call that never began or was cancelled is not a further call. The other coroutines of a `gather`
        make such calls while the task is failing.
        """
        kinds = {step: each.kind for step, each in self.history.outcomes.items()} | self._finished.copy()
        made = [step for step, kind in kinds.items() if kind not in NOT_STEPS]
        # Writes such as `emit` take effect at once, so they always count as made. They are never in `_asked`.
        unmade = self._asked.difference(made)
        calls = max((count for count, step in enumerate(self._calls, 1) if step not in unmade), default=0)
        return [
            step for step in made[:-1] if kinds[step] in _RAISING and self._seen_at.get(step, -1) >= calls
        ]

    def replayed_after(self, failure: str) -> list[str]:
        """Return the calls that the function made after the step `failure` failed, and that earlier runs finished.

        This happens when a requeued step fails again. The steps in its `except` block then still have their
        outcomes from the first failure.
        """
        calls = self._calls[self._seen_at.get(failure, len(self._calls)) :]
        return [step for step in calls if step in self.history.outcomes and step != failure]

    def unreached(self) -> list[str]:
        """Return the steps that earlier runs have finished and that this execution has not called."""
        return sorted(set(self.history.finished_calls(self._undo_steps())) - self._asked)

    def unreached_waits(self) -> dict[str, bool]:
        """Return `{wait's name: is it unreached}` for the stored waits whose "unreached" flag must be updated.

        A wait is unreached if the function has not called it in this run, for example after a deploy.
        """
        return {step: not was for step, was in self.history.waits.items() if was == (step in self._asked)}

    def pass_rate(self) -> None:
        """Forget the task's stored wait for its rate limit, if any, because the run has reached that wait."""
        if RATE_STEP in self.history.waits:
            del self.history.waits[RATE_STEP]

    def has_gone_past(self, name: str) -> bool:
        """Whether an earlier run continued after it got the answer to the question (a wait for input) `name`.

        The evidence is an outcome that was stored later. Answers to other questions do not count.
        """
        later = dropwhile(name.__ne__, self.history.outcomes)
        return any(self.history.outcomes[step].kind != OutcomeKind.ANSWER for step in later)

    def has_step_after(self, name: str) -> bool:
        """Whether an earlier run has finished a step, a spawn or a send after the outcome of `name` was stored."""
        return not self.history.steps.keys().isdisjoint(dropwhile(name.__ne__, self.history.outcomes))

    def has_used(self, name: str) -> bool:
        """Whether an earlier run continued past the outcome of `name`, and so must have used its value.

        The evidence is a later outcome, or a later call at which that run stopped.
        """
        owed = self._owed_before()
        return name in self.history.outcomes and (
            self._last() != name or (owed.after == name and bool(owed.open))
        )

    def was_open(self, name: str) -> bool:
        """Whether an earlier run has made this call and not finished it."""
        # `in_progress` is not used: it lists only slow steps, so the result would depend on timing. Nor are the
        # calls from before a requeue, since the function may have taken another path.
        return name in self.history.waits or name in self.history.attempts or name in self._owed_before().open

    # --- undo steps ---------------------------------------------------------------------------------------------------

    def register(self, undo: Undo, *, is_exit: bool = False) -> None:
        """Register an undo step. `begin` must have been called for its name.

        Raises:
            Stop: The function has registered all its undo steps and must not continue (see `has_all_undos`).
        """
        if is_exit:
            self._exits.add(undo.step)
        if self.skipping is None or self._is_owed(undo, self.skipping):
            self._undos[undo.step] = undo
            self.registrations = self.registrations or UndoRegistrations(self.history)
            self.registrations.add(undo.step, UndoKind.ON_EXIT if is_exit else UndoKind.ON_FAILURE)
        if self.has_all_undos():
            raise Stop

    def release(self, name: str) -> None:
        """Remove a `ctx.on_exit` step from the undo steps, because it is being run at the end of its block."""
        self._undos.pop(name, None)
        if self.registrations is not None:
            self.registrations.release(name)

    def unstored_undos(self, finishing: Container[str] = ()) -> UndoChanges | None:
        """Return the changes to the undo steps that the store lacks, for a write of the outcomes of `finishing`."""
        if self.registrations is None or not self.registrations.is_behind:
            return None

        def has_finished(step: str) -> bool:
            earlier = self.history.outcomes.get(step, CANCELLED)
            return step in finishing or self._finished.get(step, earlier.kind) != OutcomeKind.CANCELLED

        changes = self.registrations.changes(has_finished)
        return changes if changes.added or changes.removed else None

    def note_undos_stored(self, changes: UndoChanges) -> None:
        """Record that what `unstored_undos` has returned is committed."""
        assert self.registrations is not None
        self.registrations.note_stored(changes)

    def undo_position(self) -> int:
        """Return the position of the task's latest undo step in the order of registration, or 0 if it has none."""
        return self.history.undo_position if self.registrations is None else self.registrations.position

    def note_spawn_place(self, step: str, place: int) -> None:
        """Record that the function made the spawn `step` after `place` calls, although it got its record later."""
        self._spawned_at[step] = place

    def forget_undo_calls(self) -> None:
        """Release the undo steps' functions and arguments at the end of the run.

        Their names are kept, because the thread that enforces the task's deadline may still read them.
        """
        if self._undos:
            self._undos = {
                name: undo._replace(fn=_do_nothing, args=(), kwargs={})
                for name, undo in self._undos.copy().items()
            }

    def waive_before(self, calls: Mapping[str, int | None], *, can_ask: bool) -> str | None:
        """Drop the undo steps that were registered before an irreversible step, and list them in `waived`.

        `calls` maps each call that has finished an irreversible step to the stored position of the last undo
        step before it, or to None if that is unknown. The order of this replay decides where it can, since a
        deploy may have added undo steps. Steps of `ctx.on_exit` are never dropped.

        After a requeue, the function may register undo steps on a path that no longer has the call. Only a person
        can tell whether they still apply. If the task `can_ask`, they stay, and this returns the name of that call.
        """
        places = {name: place for place, name in enumerate(self._calls)} | self._spawned_at
        rows = self.history.undo_steps

        def place_of(call: str) -> int | None:
            """Return the index of a call in `_calls`. A spawn inside a step has the index of that step."""
            # A requeue may have deleted the spawn's record, so only its name tells.
            around = (name for name in places if call.startswith(f"in {name}: "))
            return places.get(call if call in places else max(around, key=len, default=call))

        last, last_position = 0, max((each for each in calls.values() if each is not None), default=-1)
        unplaced = None
        for call, position in calls.items():
            is_left_behind = call not in self.history.outcomes or self.is_in_requeued_handler(call)
            if (place := place_of(call)) is not None:
                last = max(last, place)
            elif position is None or not (is_left_behind and can_ask):
                last = len(self._calls)
            else:
                unplaced = call
                before = (step for step in self._undos if step in rows and rows[step].position <= position)
                last = max([last, *(places[step] + 1 for step in before)])
        reached = [step for step in self._undos if places[step] < last and step not in self._exits]
        self.waived = [*reached, *(step for step in self.lost() if rows[step].position <= last_position)]
        for step in reached:
            del self._undos[step]
            assert self.registrations is not None
            self.registrations.drop(step)
        return None if self._exits.issuperset(self._undos) else unplaced

    def waive_unregistered(self) -> None:
        """Record in `waived` that the undo steps which only earlier runs have registered will not run."""
        self.waived = [*self.waived, *self.lost()]

    def is_exit(self, name: str) -> bool:
        """Whether the step `name` was registered with `ctx.on_exit`."""
        return name in self._exits

    def undone(self) -> tuple[list[str], bool]:
        """Return the names of the undo steps that have run, and whether all belong to `on_exit`."""
        return list(self._undos), self._exits.issuperset(self._undos)

    def has_undos(self) -> bool:
        """Whether the function has registered undo steps."""
        return bool(self._undos)

    def undo_gets(self, key: str) -> bool:
        """Whether the idempotency key `key` is an argument of an undo step from `ctx.on_failure`."""
        undos = (undo for undo in self._undos.values() if undo.step not in self._exits)
        given = (each for undo in undos for each in (*undo.args, *undo.kwargs.values()))
        return any(type(each) is str and each == key for each in given)

    def has_exits(self) -> bool:
        """Whether the function has entered a `ctx.on_exit` block."""
        return bool(self._exits)

    def takes_back_steps(self) -> bool:
        """Whether the task may have `ctx.on_failure` steps to run. Steps of `ctx.on_exit` do not count."""
        return not self._exits.issuperset(self._undos) or bool(self.lost())

    def has_all_undos(self) -> bool:
        """Whether a replay that collects undo steps must stop now, because the function would hang if it went on.

        That is so if the function hung in an earlier run, and the replay has now registered all the undo
        steps of that run.
        """
        is_collecting = self.phase is COLLECTING_UNDOS
        return is_collecting and self._owed_before().hung and self.knows_owed() and not self.unregistered()

    def owes_nothing(self) -> bool:
        """Whether it is certain that the task has no undo steps to run."""
        return not (self._undos or self.unregistered() or self.missed())

    def unregistered(self) -> list[str]:
        """Return the undo steps that earlier runs have registered and this run has not."""
        left = (step for step in self.history.undo_steps if step not in self._undos)
        return [step for step in left if step not in self._exits and step not in self.waived]

    def lost(self) -> list[str]:
        """Return those of the `unregistered` steps that belong to `ctx.on_failure`."""
        rows = self.history.undo_steps
        return [step for step in self.unregistered() if rows[step].kind == UndoKind.ON_FAILURE]

    def may_doubt(self) -> bool:
        """Whether the task may have an irreversible or `once` step whose outcome is unknown. The store can tell."""
        history = self.history
        names = history.later_names | {
            step.first_name: name for name, step in self.irreversible.copy().items()
        }

        def kind_of(first_name: str) -> str | None:
            step = names.get(first_name, first_name)
            return self._finished.get(step, history.outcomes.get(step, CANCELLED).kind)

        # The row without a name has the effects of earlier rounds.
        if any(kind_of(step) for step in (*history.marked, *self.irreversible) if step):
            return True
        begun = (step for step, each in history.attempts.copy().items() if each.begun_at)
        return any(kind_of(step) == OutcomeKind.CANCELLED for step in (*begun, *self.once.copy()))

    def is_in_requeued_handler(self, step: str) -> bool:
        """Whether `step` was called in the error handler of a call that has since been requeued.

        The result is False if that call has failed again, since the handler then still applies.
        """
        place = self.history.requeued_from
        if place is None or step not in place.handled:
            return False
        outcome = self.history.outcomes.get(place.handled[step])
        return outcome is None or outcome.kind not in _RAISING

    def knows_owed(self) -> bool:
        """Whether the stored list of undo steps is up to date. After a crash, it may be incomplete."""
        owed = self.history.owed
        return owed is not None and owed.after == self._last()

    def knows_owed_ahead(self) -> bool:
        """Whether the stored list of undo steps is up to date, and was written at a point beyond this replay.

        If so, the list also names the undo steps that this replay has not reached.
        """
        return self.knows_owed() and (bool(self._owed_before().open) or self._last() not in self._asked)

    def missed(self) -> str | None:
        """Return the last step that earlier runs finished, if this replay has not reached it; otherwise None.

        Such a replay may have missed undo steps. The result is also None if the stored list of undo steps is
        up to date, or if an earlier replay has already failed to reach the step.
        """
        last = self._last()
        return None if last in self._asked or last in self.history.unreached or self.knows_owed() else last

    def is_behind(self) -> bool:
        """Whether an earlier run may have registered undo steps that this replay has not reached yet."""
        if self.unregistered() or self.missed() is not None:
            return True
        waits = self.waits()
        return bool(waits) and not self.knows_owed() and self._asked.isdisjoint(waits)

    def has_reached_all(self) -> bool:
        """Whether a replay that collects undo steps has got as far as the earlier runs did.

        It must have reached their last finished step, and registered all their undo steps.
        """
        return self.phase is COLLECTING_UNDOS and self._last() in self._asked and not self.unregistered()

    def owed(self, *, hung: bool = False) -> Owed:
        """Return the record, for the store, of where the function is.

        `hung` tells the next run to stop replaying the function once it has registered the stored undo steps.
        """
        finished = reversed(self._finished.copy().items())
        latest = (step for step, kind in finished if kind not in NOT_STEPS and step not in self._exits)
        unfinished = self._asked.difference(
            self.history.outcomes, self._finished, self._undos, self._unchecked
        )
        return Owed(
            after=None if self.missed() else next(latest, None) or self._last(),
            open=sorted(unfinished)[:_MAX_OPEN_CALLS],
            hung=hung,
        )

    # --- skipping -----------------------------------------------------------------------------------------------------

    def skip(self, name: str) -> bool:
        """Try to skip a call that has no outcome, in a replay that collects undo steps.

        A call is only skipped if undo steps may follow it. Returns False if the function has to stop at the
        call.
        """
        if (skipping := self.skipping) is None:
            return False
        is_past_the_end = skipping.is_past_the_end or self.was_open(name)
        if not self.is_behind() or (is_past_the_end and not self.unreached()):
            return False
        skipping.is_past_the_end = is_past_the_end
        skipping.in_a_row.append(name)
        if not is_past_the_end:
            skipping.inserted.append(name)
        return len(skipping.in_a_row) <= _MAX_SKIPPED_CALLS

    def note_delivery(self, name: str) -> None:
        """Record that the function has received the stored outcome of the call `name`."""
        self._delivered[name], self._seen_at[name] = None, len(self._calls)
        history = self.history
        if name in history.outcomes and name not in self._finished:
            # If this run has finished steps before reaching this old outcome, a deploy has inserted them.
            # They do not show that the replay has caught up, so reset the flags.
            self._replayed, self._has_finished, self._has_new_outcome = name, False, False
            if (kind := history.outcomes[name].kind) in _RAISING or history.requeued_from is not None:
                self._note_passing(name, kind, moves_on=True)
        if self.skipping is not None:
            self.skipping.in_a_row.clear()

    def note_need(self, name: str) -> None:
        """Record that the function has used the placeholder for the result of the skipped call `name`."""
        if self.skipping is not None:
            self.skipping.needs = self.skipping.needs or name

    def _is_owed(self, undo: Undo, skipping: Skipping) -> bool:
        """Whether an undo step that the replay registers has to run.

        It has to if an earlier run registered it. Otherwise it is dropped if it follows a skipped call or
        takes the result of one. It may be meant to undo that call, which never happened.
        """
        if undo.step in self.history.undo_steps:
            return True
        uses_skipped = any(type(each) is Placeholder for each in (*undo.args, *undo.kwargs.values()))
        if skipping.in_a_row and not (uses_skipped or skipping.is_past_the_end or self.knows_owed()):
            skipping.is_unsure = True
            self.note_need(skipping.in_a_row[-1])
        return not (skipping.in_a_row or uses_skipped)

    def _owed_before(self) -> Owed:
        return self.history.owed or Owed()

    def _last(self) -> str | None:
        """Return the last call that earlier runs have finished, other than an undo step."""
        return next(self.history.finished_calls(self._undo_steps()), None) if self.history.outcomes else None

    def _undo_steps(self) -> set[str]:
        return {*self._undos, *self._exits, *self.history.undo_steps}
