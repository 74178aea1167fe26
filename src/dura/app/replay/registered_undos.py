"""The undo steps that a task's function has registered, and the irreversible steps that cancel some of them."""

from collections.abc import Container, Mapping, Sequence

from dura.app.definitions.step_options import StepCall, Undo
from dura.app.replay.unstored_undos import UnstoredUndos
from dura.base.runtime.lazy_attribute import on_first_use
from dura.base.states import OutcomeKind
from dura.records.step_outcomes import CANCELLED, RAISING, History, UndoChanges, UndoKind


class RegisteredUndos:
    """The undo steps of one execution, compared with those that earlier runs have stored.

    The step of a `ctx.on_exit` block counts as an undo step until the function leaves the block.
    """

    _undos: dict[str, Undo] = on_first_use(dict)
    """The registered undo steps by name, in the order of their registration."""
    _exits: set[str] = on_first_use(set)
    _spawned_at: dict[str, int] = on_first_use(dict)
    """For each spawn that got its record only later, the number of calls that the function had made before it."""
    _irreversible: dict[str, StepCall] = on_first_use(dict)
    _once: set[str] = on_first_use(set)
    unstored: UnstoredUndos | None = None
    """What the store has yet to learn about the undo steps. It is None until the function registers one."""
    waived: Sequence[str] = ()
    """The undo steps that do not run, because an irreversible step has finished after them."""

    def __init__(self, history: History) -> None:
        self._history = history

    # --- registering ----------------------------------------------------------------------------------------

    def add(self, undo: Undo, *, is_exit: bool, is_owed: bool) -> None:
        """Record that the function registers an undo step. Unless it `is_owed`, it will not run."""
        if is_exit:
            self._exits.add(undo.step)
        if is_owed:
            self._undos[undo.step] = undo
            self.unstored = self.unstored or UnstoredUndos(self._history)
            self.unstored.add(undo.step, UndoKind.ON_EXIT if is_exit else UndoKind.ON_FAILURE)

    def release(self, name: str) -> None:
        """Remove a `ctx.on_exit` step from the undo steps, because it is being run at the end of its block."""
        self._undos.pop(name, None)
        if self.unstored is not None:
            self.unstored.release(name)

    def clear(self) -> None:
        """Forget the undo steps, because the function starts from the top once more."""
        self._undos.clear()
        self._exits.clear()

    def forget_calls(self) -> None:
        """Release the undo steps' functions and arguments at the end of the run.

        Their names are kept, because the thread that enforces the task's deadline may still read them.
        """
        self._undos = {
            name: undo._replace(fn=_do_nothing, args=(), kwargs={})
            for name, undo in self._undos.copy().items()
        }

    @property
    def registered(self) -> Mapping[str, Undo]:
        """The undo steps by name, in the order of their registration."""
        return self._undos

    def has_exits(self) -> bool:
        """Whether the function has entered a `ctx.on_exit` block."""
        return bool(self._exits)

    def is_exit(self, name: str) -> bool:
        """Whether the step `name` was registered with `ctx.on_exit`."""
        return name in self._exits

    def are_only_exits(self) -> bool:
        """Whether none of the registered undo steps belongs to `ctx.on_failure`."""
        return self._exits.issuperset(self._undos)

    def names(self) -> set[str]:
        """Return the names of all undo steps, of this run and of earlier ones."""
        return {*self._undos, *self._exits, *self._history.undo_steps}

    def unregistered(self) -> list[str]:
        """Return the undo steps that earlier runs have registered and this run has not."""
        left = (step for step in self._history.undo_steps if step not in self._undos)
        return [step for step in left if step not in self._exits and step not in self.waived]

    def lost(self) -> list[str]:
        """Return those of the `unregistered` steps that belong to `ctx.on_failure`."""
        rows = self._history.undo_steps
        return [step for step in self.unregistered() if rows[step].kind == UndoKind.ON_FAILURE]

    def takes_back_steps(self) -> bool:
        """Whether the task may have `ctx.on_failure` steps to run. Steps of `ctx.on_exit` do not count."""
        return not self.are_only_exits() or bool(self.lost())

    def receives_key(self, key: str) -> bool:
        """Whether the idempotency key `key` is an argument of an undo step from `ctx.on_failure`."""
        undos = (undo for undo in self._undos.values() if undo.step not in self._exits)
        given = (each for undo in undos for each in (*undo.args, *undo.kwargs.values()))
        return any(type(each) is str and each == key for each in given)

    # --- the store ------------------------------------------------------------------------------------------

    def changes(
        self, finished: Mapping[str, str | None], finishing: Container[str] = ()
    ) -> UndoChanges | None:
        """Return the changes that the store lacks, for a write of the outcomes of `finishing`.

        `finished` has the kind of each outcome that this run has stored.
        """
        if self.unstored is None or not self.unstored.is_behind:
            return None

        def has_finished(step: str) -> bool:
            earlier = self._history.outcomes.get(step, CANCELLED)
            return step in finishing or finished.get(step, earlier.kind) != OutcomeKind.CANCELLED

        changes = self.unstored.changes(has_finished)
        return changes if changes.added or changes.removed else None

    def note_stored(self, changes: UndoChanges) -> None:
        """Record that what `changes` has returned is committed."""
        assert self.unstored is not None
        self.unstored.note_stored(changes)

    def position(self) -> int:
        """Return the position of the task's latest undo step in the order of registration, or 0 if it has none."""
        return self._history.undo_position if self.unstored is None else self.unstored.position

    # --- steps that cannot be undone or repeated ------------------------------------------------------------

    @property
    def irreversible(self) -> Mapping[str, StepCall]:
        """The steps that were called with `irreversible=True`, by the names that they are stored under."""
        return self._irreversible

    def note_irreversible(self, name: str, step: StepCall) -> None:
        """Record that the function calls an irreversible step, which is stored under `name`."""
        self._irreversible[name] = step

    def note_once(self, name: str) -> None:
        """Record that a step with `once=True` has begun."""
        self._once.add(name)

    def note_spawn_place(self, step: str, place: int) -> None:
        """Record that the function made the spawn `step` after `place` calls, although it got its record later."""
        self._spawned_at[step] = place

    def may_doubt(self, finished: Mapping[str, str | None]) -> bool:
        """Whether the task may have an irreversible or `once` step whose outcome is unknown. The store can tell.

        `finished` has the kind of each outcome that this run has stored.
        """
        history, irreversible = self._history, self._irreversible.copy()
        names = history.later_names | {step.first_name: name for name, step in irreversible.items()}

        def kind_of(first_name: str) -> str | None:
            step = names.get(first_name, first_name)
            return finished.get(step, history.outcomes.get(step, CANCELLED).kind)

        # The row without a name has the effects of earlier rounds.
        if any(kind_of(step) for step in (*history.marked, *irreversible) if step):
            return True
        begun = (step for step, each in history.attempts.copy().items() if each.begun_at)
        return any(kind_of(step) == OutcomeKind.CANCELLED for step in (*begun, *self._once.copy()))

    def waive_before(
        self, irreversible: Mapping[str, int | None], calls: Sequence[str], *, can_ask: bool
    ) -> str | None:
        """Drop the undo steps that were registered before an irreversible step, and list them in `waived`.

        The order of this replay decides where it can, since a deploy may have added undo steps. Steps of
        `ctx.on_exit` are never dropped.

        Args:
            irreversible: Maps each call that has finished an irreversible step to the stored position of the last
                undo step before it, or to None if that is unknown.
            calls: The calls that the function has made, in order.
            can_ask: Whether the task may ask a person.

        Returns:
            The name of an irreversible call about which a person must decide, or None. After a requeue, the
                function may register undo steps on a path that no longer has that call. They are not dropped.
        """
        places = {name: place for place, name in enumerate(calls)} | self._spawned_at
        rows, last, unplaced = self._history.undo_steps, 0, None
        for call, position in irreversible.items():
            if (place := _place_of(call, places)) is not None:
                last = max(last, place)
            elif position is None or not (can_ask and self._is_left_behind(call)):
                last = len(calls)
            else:
                unplaced = call
                before = (step for step in self._undos if step in rows and rows[step].position <= position)
                last = max([last, *(places[step] + 1 for step in before)])
        last_position = max((each for each in irreversible.values() if each is not None), default=-1)
        reached = [step for step in self._undos if places[step] < last and step not in self._exits]
        self.waived = [*reached, *(step for step in self.lost() if rows[step].position <= last_position)]
        for step in reached:
            del self._undos[step]
            assert self.unstored is not None
            self.unstored.drop(step)
        return None if self.are_only_exits() else unplaced

    def waive_unregistered(self) -> None:
        """Record in `waived` that the undo steps which only earlier runs have registered will not run."""
        self.waived = [*self.waived, *self.lost()]

    def _is_left_behind(self, call: str) -> bool:
        """Whether a requeue has deleted the outcome of `call`, or the failure that `call` was handling.

        If that failure has happened again, the handler still applies.
        """
        history = self._history
        if call not in history.outcomes:
            return True
        if history.requeued_from is None or call not in history.requeued_from.handled:
            return False
        outcome = history.outcomes.get(history.requeued_from.handled[call])
        return outcome is None or outcome.kind not in RAISING


def _place_of(call: str, places: Mapping[str, int]) -> int | None:
    """Return the place of a call. A spawn inside a step has the place of that step."""
    # A requeue may have deleted the spawn's record, so only its name tells.
    around = (name for name in places if call.startswith(f"in {name}: "))
    return places.get(call if call in places else max(around, key=len, default=call))


def _do_nothing() -> None:
    """Take the place of an undo step's function after `forget_calls` has dropped it."""
