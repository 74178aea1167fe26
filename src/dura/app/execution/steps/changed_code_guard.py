"""Keeps changed code from calling a new step ahead of a finished one, since it may be that step under another name.

A finished step is "ahead" of the function until the function has called it, or has passed the task's "place".
The place is the calls that the task had begun, or else its last outcome. So a step that was removed or moved
stops nothing beyond that place.

Unchanged code may pass a finished step by, as in a loop over unsent rows. So a step whose checksum is that of
today's code stops only a call from a helper that the checksum misses, such as one that is imported lazily.
A finished spawn also stops an equal one with a new key, because unchanged code may make its keys by chance.

Changed code may store calls in the task's past, such as a wait or a step with `new=True`, and those would look
like the place in the next run. So before it does, the place is stored with the finished steps that are ahead.

A step is only compared with those of its own `StepRole`. For example, the alert of an `except` block is passed
by in the next attempt, and may itself be called before the replay has come to the finished steps.
"""

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import field
from functools import cached_property, partial
from itertools import takewhile
from threading import get_ident
from time import sleep
from traceback import walk_stack
from types import FrameType
from typing import Any, Final, Protocol
lazy import asyncio

from dura.app.definitions.step_options import StepCall, Undo
from dura.app.definitions.task_definition import Definition
from dura.app.execution.lifecycle import Lifecycle
from dura.app.execution.store_access import StoreAccess
from dura.app.replay.replay import UNDOING, Replay
from dura.app.replay.spawn_matching import ByParams, Spawn
from dura.base.reserved_names import UNDO_QUESTION
from dura.base.runtime.lazy_dataclass import dataclass
from dura.errors import EventTimeout, StepFailed, TaskFailed, Unfit
from dura.records.code_change import CallKind, CodeChange
from dura.records.constants import NOT_STEPS
from dura.records.step_outcomes import Numbered, StepRole, child_in
from dura.store.claim_state.held_claim import Claim
from dura.store.steps.task_history import keep_place, name_and_key
from dura.store.waits.messages import NewMessage
lazy from dura.app.definitions.code_checksums import OwnCode

_PAUSE_SECONDS: Final = 0.01

_MAX_PAUSES: Final = 200
"""How long a step on another thread waits for the function's other threads to call their finished steps."""

_HANDLERS: Final = ("dura.app.handler", "dura.app.async_handler")
"""The modules that start a task's code. The frames beyond theirs belong to the program that runs the workers."""


class CodeChanged(Unfit):
    """The code makes a new call that may repeat a finished one, so the task waits for corrected code."""

    def __init__(self, change: CodeChange) -> None:
        super().__init__(" ".join(" ".join([change.what(), *change.advice()]).split()))
        self.change = change


class Awaiting(Protocol):
    """The calls of an async function."""

    def is_awaited(self, name: str) -> bool:
        """Whether the function has made the call `name`, and is still waiting for its outcome."""


@dataclass(slots=True, eq=False)
class _Finished:
    """Finished steps that have the same role and the same place."""

    role: str | None
    place: set[str]
    is_place_stored: bool
    has_changed: bool
    """Whether the checksums show that other code has finished these steps."""
    steps: list[str] = field(default_factory=list)
    called: int = 0
    """How many of the first `steps` the function is known to have called."""


class NewSteps:
    """Checks the new calls of one execution, in a task that has finished steps.

    A call is noted when the function makes it, and checked just before it takes effect. In between, the other
    branches of an async function catch up with their finished steps.
    """

    def __init__(
        self,
        definition: Definition,
        claim: Claim,
        replay: Replay,
        lifecycle: Lifecycle,
        store: StoreAccess,
        sends: Mapping[str, Numbered | None],
    ) -> None:
        self.unchecked: dict[str, list[_Finished]] = {}
        """The new calls that were made before the task's place, each with the steps that may be ahead of it."""
        self._definition, self._claim, self._replay = definition, claim, replay
        self._lifecycle, self._store, self._sends = lifecycle, store, sends
        self._loop: Awaiting | None = None
        self._after_failure: set[str] = set()
        """Those of the calls that handle a stored failure. Unlike other handlers, they recur in every replay."""
        self._undos_of_helpers: set[str] = set()
        """The undo steps that were registered by code which the checksums miss."""
        self._thread: int | None = None if definition.is_async else get_ident()

    def watch(self, loop: Awaiting) -> None:
        """Ask `loop` from now on which calls an async function is still awaiting."""
        self._loop = loop

    def note_call(self, name: str, step: StepCall | None = None, *, may_repeat: bool = False) -> None:
        """Note that the function makes a call which has no outcome. `may_repeat` checks it in unchanged code too."""

        def has_passed(call: str) -> bool:
            return self._has_reached(call) and not (self._loop and self._loop.is_awaited(call))

        names, ahead = [name] if step is None else step.names, []
        for finished in self._finished:
            if not finished.place.isdisjoint(names):
                finished.place = finished.place | {name}
            elif self._first_uncalled(finished) is not None and not any(map(has_passed, finished.place)):
                ahead.append(finished)
        if not (may_repeat or all(each.has_changed for each in ahead) or self._is_from_missed_code(name)):
            ahead = [each for each in ahead if each.has_changed]
        if ahead:
            self.unchecked[name] = ahead
            self._replay.note_check(name, is_passed=False)
            if isinstance(sys.exception(), StepFailed | TaskFailed | EventTimeout):
                self._after_failure.add(name)

    def note_undo(self, name: str) -> None:
        """Note that the function registers an undo step, whose helper will have returned when the step is called."""
        if self._is_from_missed_code(name):
            self._undos_of_helpers.add(name)

    def has_steps_ahead(self) -> bool:
        """Whether a further new step of the function might have to wait for corrected code."""
        return any(
            self._first_uncalled(each) is not None and not any(map(self._has_reached, each.place))
            for each in self._finished
            if each.role is None and each.has_changed
        )

    def begun_first(self, undos: list[Undo]) -> list[Undo]:
        """Return the undo steps in their order, but those that have begun first if the others may have to wait."""
        changed = (each for each in self._finished if each.has_changed or self._undos_of_helpers)
        if not any(each.role == StepRole.UNDO and self._first_uncalled(each) for each in changed):
            return undos
        return sorted(undos, key=lambda undo: undo.step not in self._replay.history.attempts)

    def check_step(self, step: StepCall) -> None:
        """Let a step in `unchecked` be called, or else leave the task to other code and raise `Stop`."""
        is_new = step.options is not None and step.options.new
        if step.args and type(step.args[0]) is NewMessage:
            self._check_send(step)
        elif is_new or step.poll is not None or step.first_name in self._replay.history.attempts:
            self.note_places([step.name])
        else:
            self.check(step.name, step.role, step.scope)

    def check(self, name: str, role: str | None, scope: str) -> None:
        """Let an undeclared step or map be called, or else leave the task to other code and raise `Stop`."""
        roles = (role, None) if role == StepRole.HANDLER and name in self._after_failure else (role,)
        ahead = [each for each in self.unchecked.get(name, ()) if each.role in roles]
        for _ in range(0 if self._thread in (None, get_ident()) else _MAX_PAUSES):
            if self._replay.phase is not UNDOING and any(map(self._first_uncalled, ahead)):
                sleep(_PAUSE_SECONDS)
        self.note_places([name])
        for finished in filter(None, map(self._first_uncalled, ahead)):
            kind = CallKind.STEP if role in (None, StepRole.HANDLER) else CallKind.UNDO_STEP
            self._thread = None
            self._refuse(CodeChange(kind=kind, called=name, finished=finished, scope=scope))
            return
        if (
            role is None
        ):  # The task moves on, so no replay comes back to the handlers and exits that it has passed.
            self._finished = [each for each in self._finished if each.role is None]

    def check_spawns(self, spawns: Sequence[Spawn], *, may_write: bool) -> None:
        """Leave the task to other code if a new spawn repeats a finished one that had another scope, key or name."""
        for spawn in spawns:
            self.note_call(spawn.step, may_repeat=self._may_have_another_key(spawn))
            for step in self._equal_calls(spawn.step, spawn.params):
                if self._is_same_job(spawn, step):
                    self._refuse_call(spawn.step, step, may_write=may_write)
        if may_write:
            self.note_places([spawn.step for spawn in spawns])

    def note_places(self, calls: Sequence[str]) -> None:
        """Let these calls be stored, after storing the task's place with the finished steps that are ahead of them."""
        for finished in {each for call in calls for each in self.unchecked.get(call, ())}:
            if finished.role is None and not finished.is_place_stored:
                if steps := [step for step in finished.steps[finished.called :] if not self._is_called(step)]:
                    self._store.change(keep_place, steps, finished.place)
                finished.is_place_stored = True
        for call in calls:
            self.unchecked.pop(call, None)
            self._replay.note_check(call, is_passed=True)

    @cached_property
    def _finished(self) -> list[_Finished]:
        """The finished steps that the function had not called at its first new call."""
        found: dict[tuple[str | None, tuple[str, ...] | None, bool], _Finished] = {}
        history, checksums = self._replay.history, self._definition.step_checksums
        for name, (code, role, place) in history.steps.items():
            if name in history.outcomes and not self._is_called(name):
                has_changed = code != checksums.of(name)
                if (key := (role, place, has_changed)) not in found:
                    calls = self._place(role) if place is None else place
                    renamed = {history.later_names.get(call, call) for call in calls}
                    found[key] = _Finished(role, renamed.union(calls), place is not None, has_changed)
                found[key].steps.append(name)
        return list(found.values())

    def _place(self, role: str | None) -> list[str]:
        """Return the calls that came after all the finished steps with this role, as far as the history tells."""
        history = self._replay.history
        if role == StepRole.UNDO:
            return []  # Undo steps run in reverse, after the function has made its calls.
        waits = self._replay.history.open_waits().intersection(history.reached_waits()) - {UNDO_QUESTION}
        begun = dict.fromkeys([*history.attempts, *history.in_progress])
        for stopped in (history.owed, history.requeued_from):
            begun |= dict.fromkeys(() if stopped is None else stopped.open)
        place = [
            *waits,
            *(each for each in begun if history.later_names.get(each, each) not in history.outcomes),
        ]
        for name, outcome in () if waits else reversed(history.outcomes.items()):
            step = history.steps.get(name)
            if outcome.kind not in NOT_STEPS and (step is None or step.role in (None, role)):
                return [*place, name]
        return place

    def _has_reached(self, call: str) -> bool:
        """Whether the function has come to a call of a place. One that it gives up, as in a race, proves nothing."""
        replay, history = self._replay, self._replay.history
        return (
            call in history.outcomes or call in history.waits or call in replay.finished
        ) and replay.has_reached(call)

    def _first_uncalled(self, finished: _Finished) -> str | None:
        steps, called = finished.steps, finished.called
        while called < len(steps) and self._is_called(steps[called]):
            called += 1
        finished.called = called
        return steps[called] if called < len(steps) else None

    def _is_called(self, step: str) -> bool:
        replay = self._replay
        is_registered = replay.phase is UNDOING and replay.allows(step)
        return step in replay.asked or is_registered or replay.has_reached(step)

    def _is_from_missed_code(self, name: str) -> bool:
        """Whether the call `name`, which the function is making, comes through code that the checksums miss."""
        if self._replay.phase is UNDOING:
            return name in self._undos_of_helpers
        task = self._definition
        own, covered = OwnCode(task.fn), task.step_checksums.covered

        def is_inside_function(frame: FrameType) -> bool:
            return frame.f_code is not own.code and frame.f_globals.get("__name__") not in _HANDLERS

        stacks = _calling_stacks(self._claim.handler.async_task)
        frames = (frame for stack in stacks for frame in takewhile(is_inside_function, stack))
        return any(own.has(frame) and frame.f_code not in covered for frame in frames)

    def _check_send(self, step: StepCall) -> None:
        if (record := self._sends.get(step.name)) is not None and record.params is not None:
            for earlier in self._equal_calls(step.name, record.params):
                self._refuse_call(step.name, earlier, may_write=True)
        self.note_places([step.name])

    def _may_have_another_key(self, spawn: Spawn) -> bool:
        """Whether a new spawn has a key, and the arguments of a stored spawn that the function has not made."""
        if spawn.new.idempotency_key is None or not self._finished:
            return False
        equal = next(self._calls_by_params.equal_to(spawn.params, None), [])
        steps = {step for step, _ in equal if not self._is_called(step)}
        # Each attempt may send its own alert.
        return bool(steps & self._replay.history.of_this_attempt if spawn.handles_retry else steps)

    def _equal_calls(self, name: str, params: str) -> list[str]:
        """Return the finished spawns and sends that are ahead of the call `name`, and have the same arguments."""
        if not (ahead := self.unchecked.get(name)):
            return []
        equal = next(self._calls_by_params.equal_to(params, None), [])
        return [step for step, finished in equal if finished in ahead and not self._is_called(step)]

    @cached_property
    def _calls_by_params(self) -> ByParams[tuple[str, _Finished]]:
        groups = {step: each for each in self._finished if each.role is None for step in each.steps}
        records = (each for series in self._replay.history.series.values() for each in series)
        return ByParams(
            [
                (each.params, (each.step, groups[each.step]))
                for each in records
                if each.params and each.step in groups
            ]
        )

    def _is_same_job(self, spawn: Spawn, step: str) -> bool:
        """Whether the child of `step` has the spawn's name or one that the application has lost, and another key."""
        if (outcome := self._replay.history.outcomes[step]).kind != spawn.kind:
            return False
        child = self._store.read(partial(name_and_key, task_id=child_in(step, outcome)))
        if child is None or (child[1] is not None and child[1] == spawn.new.idempotency_key):
            return False
        return child[0] == spawn.new.task_name or child[0] not in self._definition.app.tasks

    def _refuse_call(self, name: str, finished: str, *, may_write: bool) -> None:
        if may_write:
            self.note_places([name])
        self._refuse(CodeChange(kind=CallKind.SPAWN, called=name, finished=finished))

    def _refuse(self, change: CodeChange) -> None:
        if self._claim.policy is not None and self._store.is_dry:
            # A dry run goes on, to find the other steps too.
            self._claim.policy.note_held(change.called, change.finished)
            return
        self._replay.note_check(change.called, is_passed=False)
        raise self._lifecycle.leave_to_others(CodeChanged(change))


def _calling_stacks(main: asyncio.Task[Any] | None) -> list[list[FrameType]]:
    """Return the stacks that have led to the current call, each with its innermost frame first.

    `main` runs the task's function, if that is async. The stack of a further asyncio task does not show who has
    started it. So the stacks of the asyncio tasks that await it count too, and so does that of `main`.

    The frames of this function and its caller are left out. They hold the stacks, and such a cycle would keep
    the task's variables alive.
    """
    stacks, graphs, current = [], [], None
    if main is not None:
        with suppress(RuntimeError):  # The call was made on a thread.
            current = asyncio.current_task()
        graphs = [asyncio.capture_call_graph(each, depth=3) for each in {main, current or main}]
    for graph in filter(None, graphs):  # The loop also visits the graphs that it appends.
        stacks.append([each.frame for each in graph.call_stack])
        graphs += graph.awaited_by
    if current is None:
        stacks.append([frame for frame, _ in walk_stack(sys._getframe(2))])  # noqa: SLF001
    return stacks
