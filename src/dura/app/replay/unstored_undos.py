"""Tracks the undo steps that a task's function registers, until the store has them too."""

from collections.abc import Callable

from dura.records.step_outcomes import (
    History,
    UndoChanges,
    UndoKind,
    UndoRow,
)


class UnstoredUndos:
    """The undo steps that the task's next write has to add to the store, or to remove from it."""

    __slots__ = ("_added", "_history", "_released", "_stored", "position")

    def __init__(self, history: History) -> None:
        self.position = history.undo_position
        """The position of the task's latest undo step in the order of registration, or 0 if it has none."""
        self._history, self._stored = history, dict(history.undo_steps)
        self._added: dict[str, UndoRow] = {}
        self._released: set[str] = set()

    @property
    def is_behind(self) -> bool:
        """Whether the store may lack a change."""
        return bool(self._added or self._released)

    def add(self, step: str, kind: UndoKind) -> None:
        """Record that the function has registered an undo step."""
        self._released.discard(step)
        if (row := self._added.get(step) or self._stored.get(step)) is None:
            self.position += 1
            self._added[step] = UndoRow(kind, self.position)
        elif row.kind != kind:
            self._added[step] = row._replace(kind=kind)

    def release(self, step: str) -> None:
        """Record that the function has left an `on_exit` block. Its step stays registered until it has finished."""
        if step in self._history.outcomes and step not in self._stored:
            self._added.pop(step, None)
        else:
            self._released.add(step)

    def drop(self, step: str) -> None:
        """Do not store the registration of a step that will never run."""
        self._added.pop(step, None)

    def changes(self, has_finished: Callable[[str], bool]) -> UndoChanges:
        """Return what the store lacks. `has_finished` tells whether a step has an outcome after that write."""
        removed = [step for step in self._released.copy() if has_finished(step)]
        added = {step: row for step, row in self._added.copy().items() if step not in removed}
        return UndoChanges(added, removed)

    def note_stored(self, changes: UndoChanges) -> None:
        """Record that these changes are committed."""
        self._stored |= changes.added
        for step in (*changes.added, *changes.removed):
            self._added.pop(step, None)
        for step in changes.removed:
            self._stored.pop(step, None)
            self._released.discard(step)
