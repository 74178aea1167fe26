"""Follows one function through a dry run, and notes where it parts from its task's history. `judging.py` says what that means.

A call without an outcome gets a placeholder. The run goes past such a call only while there is more to find out, since the code behind it
has never run for this task.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import takewhile
from threading import get_ident
from traceback import walk_stack, walk_tb
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from dura.app.declaring.definition import Definition
from dura.app.declaring.own_code import OwnCode
from dura.app.declaring.steps import StepCall, Undo
from dura.app.dry_run.unreached import Unreached
from dura.app.replay.state import Stop, patch_name
from dura.app.running.run import TaskRun
from dura.clock import monotonic
from dura.errors import Unfit
from dura.records.dry_run import FindingKind
from dura.records.outcomes import Stored, write_in
from dura.states import OutcomeKind, State
from dura.store.operations.steps.positions import Position
from dura.stored_json.codec import decode

_MOST_IN_A_ROW: Final = 100
"""Rounds of placeholders after which a function that reaches nothing recorded counts as being in an endless loop."""

Line = tuple[str, int]


@dataclass(slots=True, kw_only=True, eq=False)
class Call:
    """A call that the function has made, and that had no outcome then."""

    name: str
    what: str
    """`step`, `map`, `task`, `sleep`, `event`, `receive`, `question`, `result` or `restart`."""
    first_name: str
    lines: tuple[Line, ...]
    """Of the application's code, the innermost first."""
    delivered: int
    """How many outcomes the function had got before."""
    wave: int
    """`Trace.passed` at that time."""
    is_later: bool
    """Whether it comes after a call at which the task stands, so that it would not be made at once."""
    may_be_old: bool
    """Whether old code, too, may make it before recorded calls: after a failure, those of a `finally` block may have been made already."""
    on_thread: bool
    """Whether the function has made it on another thread, so that its order among the others means nothing."""
    step: StepCall | None = None
    unreached: int = 0
    """How many recorded calls were unreached when it got its placeholder."""
    before_wait: bool = False
    """Whether an open wait was among them."""


class Incident(NamedTuple):
    """Something that has gone wrong at a line."""

    kind: FindingKind
    lines: tuple[Line, ...]
    step: str | None = None
    error: BaseException | None = None
    detail: str = ""


class Trace:
    """What a function has done in a dry run. `known_as_new`: the steps of which the caller says that they were not renamed."""

    def __init__(self, definition: Definition, position: Position, known_as_new: Container[str]) -> None:
        self.known_as_new = known_as_new
        self.position, self.own = position, OwnCode(definition.fn)
        self.run: TaskRun | None = None
        self.outermost: CodeType | None = None
        """The code that calls the handler."""
        self.open = {*position.waits, *position.retrying}
        """The calls at which the task stands."""
        self.unreached_executing = set(position.executing - self.open)
        """The steps in progress that the function has not come to.

        They are not among `unreached`: quick steps have no such record, so only a possible renaming is reported.
        """
        self.new: list[Call] = []
        """The calls that would be made, and that the task has never made."""
        self.incidents: list[Incident] = []
        self.end: Incident | None = None
        """What has ended the function before its time."""
        self.passed = 0
        """How many calls without outcomes the function was let past."""
        self.has_placeholders = False
        self.guess: bool | None = None
        """If set, placeholders are guesses with this truth."""
        self.restart: Call | None = None
        """The call of `ctx.restart`, if the function has made it."""
        self.awaited: set[str] = set()
        """The events that new calls would wait for at once."""
        self.is_followed: Callable[[], bool] = bool
        """Whether a person in the debugger wants to see more of the function."""
        self.moved_at = monotonic()
        """When the function last made a call."""
        self.unread: dict[str, deque[str]] = {}
        """The messages by topic."""
        for topic, value in position.unread:
            self.unread.setdefault(topic, deque()).append(value)
        history = position.history
        finished = (step for step, each in history.outcomes.items() if each.kind != OutcomeKind.TIMER)
        self._unreached = Unreached(
            {*set(finished).difference(history.unreached), *history.last_writes, *self.open}
        )
        self.patches: set[str] = set()
        """The patches that the function has asked for."""
        answers = ((patch_name(step), each) for step, each in history.writes.items())
        self._false_patches = {name for name, each in answers if name is not None and not write_in(each)[0]}
        """Those that were false for this task, and that the function has yet to ask for."""
        # A run that was interrupted after a write has made that write on its way forward.
        was_interrupted = position.state in (State.PENDING, State.RUNNING) and bool(
            history.of_this_attempt.intersection(history.last_writes[-1:])
        )
        self._may_have_unwound = position.attempt > 1 and not was_interrupted
        """Whether the latest recorded calls may be those of an `except` or `finally` block of a failed run."""
        self._calls: dict[str, Call] = {}
        self._undos: list[str] = []
        """The undo steps that the function has registered."""
        self._owed_at = -1, 0
        """At the place where the task stands: how many calls were unreached, and how many undo steps were registered."""
        self._lent: set[str] = set()
        self._last_spawn: Call | None = None
        self._is_later = self._has_passed_failure = False
        self._thread = get_ident()
        self._in_a_row, self._last_wave = 0, -1

    # --- what the function does ---------------------------------------------------------------------------------------

    def note_call(self, name: str, what: str, arguments: object) -> None:
        """Note a call."""
        self.moved_at = monotonic()
        if what == "call":
            self.restart = self._describe(name, "restart", name)
        elif what == "task":  # Its step is named when it is decided.
            self._last_spawn = self._describe(name, what, name)
        elif what == "patch":
            self.patches.add(name)
            self._false_patches.discard(name)
        elif isinstance(arguments, Undo):
            self._undos.append(name)
        elif name not in self.position.history.outcomes:
            if isinstance(arguments, StepCall):
                self._calls[name] = self._describe(name, what, arguments.first_name)
                self._calls[name].step = arguments
                self.unreached_executing.discard(arguments.first_name)
            elif what == "step":
                self._calls[name] = self._describe(name, "result" if arguments is None else "map", name)
            else:
                self._calls[name] = self._describe(name, what, name)

    def pretend(self, name: str, *, is_spawn: bool = False, may_stop: bool = True) -> None:
        """Note that a call gets a placeholder, or what has arrived for it.

        Raises:
            Stop: There is nothing more to find out.
        """
        run, call = self._run(), self._calls.pop(name, None)
        if is_spawn and call is None and self._last_spawn is not None:
            call = replace(self._last_spawn, name=name, first_name=name)
        call = call or self._describe(name, "step", name)
        before, call.unreached = len(self._unreached.names), len(self.unreached())
        self._in_a_row = 0 if call.unreached < before else self._in_a_row + (call.wave != self._last_wave)
        self._last_wave = call.wave
        if not self._is_later and call.unreached != self._owed_at[0]:
            self._owed_at = call.unreached, len(self._undos)
        if call.first_name in self.position.tried and call.first_name not in self.position.history.attempts:
            self._has_passed_failure = True  # It has failed for good, and the task was requeued.
        elif name in self.open or call.first_name in self.open or call.first_name in self.position.tried:
            # An async function begins all of its steps at once, also while other branches are behind.
            others = any(self.open.isdisjoint((each.name, each.first_name)) for each in self._calls.values())
            self._is_later |= call.step is None or run.loop is None or not (others or self.new)
        elif call.what != "result":
            call.before_wait = not self._unreached.names.isdisjoint(self.position.waits)
            self.new.append(call)
        if self._in_a_row > _MOST_IN_A_ROW:
            raise self.stop(Incident(FindingKind.NEEDS_RESULT, call.lines, name))
        if may_stop and run.replay.ending is None and not self.is_curious():
            raise run.end.stop()
        self.passed += 1

    def result_if_renamed(self, name: str) -> Stored | None:
        """The next unreached result, if a new step may be that one under another name. With it, the function can show whether that is so."""
        call, replay = self.new[-1] if 0 < len(self.new) <= _MOST_IN_A_ROW else None, self._run().replay
        if (
            call is None
            or call.name != name
            or call.step is None
            or call.is_later
            or name in self.known_as_new
        ):
            return None
        outcomes, unreached = self.position.history.outcomes, self._unreached.names - self._lent
        ahead = takewhile(lambda step: step not in replay.delivered, reversed(outcomes))
        results = [step for step in ahead if step in unreached and outcomes[step].kind is None]
        with suppress(Unfit):
            for step in results[-1:]:
                call.step.codec.load(decode(outcomes[step].value))
                self._lent.add(step)
                self.has_placeholders = True
                return outcomes[step]
        return None

    def note(self, kind: FindingKind, step: str, detail: str = "") -> None:
        """Note an incident at a call. The function goes on."""
        call = self._calls.get(step) or (self._last_spawn if kind is FindingKind.OTHER_ARGUMENTS else None)
        self.incidents.append(Incident(kind, call.lines if call else self.lines(), step, detail=detail))

    def note_end(
        self, kind: FindingKind, step: str | None = None, error: BaseException | None = None
    ) -> None:
        """Note what ends the function, unless something else has."""
        raised = (
            () if error is None else [each for each in walk_tb(error.__traceback__) if self.own.has(each[0])]
        )
        lines = tuple((frame.f_code.co_filename, line) for frame, line in reversed(raised))
        self.end = self.end or Incident(kind, lines or self.lines(), step, error)

    def stop(self, why: Incident | None = None) -> Stop:
        """End the run. Returns the exception that ends the function."""
        run, self.end = self._run(), self.end or why
        if run.loop is not None:
            run.loop.give_up()
        return run.end.stop()

    # --- how far it has come ------------------------------------------------------------------------------------------

    def unreached(self) -> set[str]:
        """The recorded calls that the function has not come to."""
        if self.run is not None and self._unreached.names:
            self._unreached.update(self.run.replay)
        return self._unreached.names

    def lost_undos(self) -> list[str]:
        """The undo steps that the task owes, and that the function has not registered when it comes to where the task stands."""
        has_come = self._is_later or self._owed_at[0] == len(self.unreached())
        history, lost = self.position.history, set(self._run().replay.unregistered())
        if has_come and not self.position.ending:
            lost.update(self._undos[self._owed_at[1] :])
        owed = () if history.owed is None else history.owed.steps
        return [step for step in owed if step in lost and step not in history.outcomes]

    def is_curious(self) -> bool:
        """Whether the rest of the function could show something about this task."""
        return bool(
            self.unreached()
            or self.unreached_executing
            or self._false_patches
            or any(self.unread.values())
            or self.is_followed()
        )

    # --- lines of code ------------------------------------------------------------------------------------------------

    def frames(self, innermost: FrameType | None = None) -> list[FrameType]:
        """The application's frames that have led here, the innermost first. If there are none, those in which an async function waits."""
        frames = []
        for frame, _ in walk_stack(innermost or sys._getframe()):  # noqa: SLF001
            if frame.f_code is self.outermost:
                break  # The rest is the caller of the dry run.
            if self.own.has(frame):
                frames.append(frame)
        main = None if self.run is None else self.run.claim.async_task
        if frames or main is None:
            return frames
        return list(filter(self.own.has, _awaiting(main.get_coro())))[::-1]

    def lines(self, innermost: FrameType | None = None) -> tuple[Line, ...]:
        """The lines of `frames`."""
        return tuple((frame.f_code.co_filename, frame.f_lineno) for frame in self.frames(innermost))

    def _describe(self, name: str, what: str, first_name: str) -> Call:
        delivered, on_thread = self._run().replay.delivered, get_ident() != self._thread
        latest = next(reversed(self.position.history.outcomes), None)
        is_resumed = self._may_have_unwound and not self.open and latest in delivered
        return Call(
            name=name,
            what=what,
            first_name=first_name,
            lines=self.lines(),
            delivered=0 if on_thread else len(delivered),
            wave=0 if on_thread else self.passed,
            is_later=self._is_later and not on_thread,
            may_be_old=self._has_passed_failure or is_resumed,
            on_thread=on_thread,
        )

    def _run(self) -> TaskRun:
        assert self.run is not None, "only a run makes calls"
        return self.run


def _awaiting(coroutine: Any) -> Iterator[FrameType]:
    """The frames of a suspended coroutine, the outermost first."""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = coroutine.cr_await
