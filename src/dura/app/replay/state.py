"""What a run knows of its task's steps: the history, and what the function has called, finished and registered since it began."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import dropwhile
from typing import Final

from dura.app.steps import Undo
from dura.reserved import RATE_STEP
from dura.states import OutcomeKind
from dura.store.operations.history import History, Owed

_NO_CALLS: Final = (OutcomeKind.TIMER, OutcomeKind.CANCELLED)
"""Outcomes that say nothing about how far the function has come."""

_MOST_OPEN: Final = 20
"""Unfinished calls whose names are stored with the undo steps."""


class Memory:
    """The steps of one run, by their names."""

    __slots__ = ("asked", "finished", "history", "undos")

    def __init__(self, history: History) -> None:
        self.history = history
        self.asked: set[str] = set()
        """The steps that the function has called."""
        self.finished: dict[str, str | None] = {}
        """The kinds of the outcomes that this run has stored, in order."""
        self.undos: dict[str, Undo] = {}
        """In the order of their registration."""

    def stored_name(self, name: str, was: str | None = None) -> str:
        """The name under which earlier runs know a step. They may have had older code, or newer."""
        history = self.history
        if name in history.outcomes:
            return name
        if was is not None and was in history.outcomes:
            return was
        later = history.later_names.get(was or name)
        return name if later is None or later in self.asked else later

    def is_empty(self) -> bool:
        """Whether the function has made no call yet, in any run. A wait for the task's rate comes before the function."""
        history = self.history
        has_waited = history.waits.keys() - {RATE_STEP}
        return not (self.asked or history.outcomes or history.step_spawns or history.attempts or has_waited)

    def unreached(self) -> list[str]:
        """The finished steps that the function has not called."""
        return sorted(set(self._earlier()) - self.asked)

    def unregistered(self) -> list[str]:
        """The undo steps that earlier runs have registered and this one has not."""
        return [step for step in (self.history.owed or Owed()).steps if step not in self.undos]

    def knows_owed(self) -> bool:
        """Whether the history names all undo steps. After a crash it may not."""
        owed = self.history.owed
        return owed is not None and owed.after == self._last()

    def knows_owed_ahead(self) -> bool:
        """Whether the history names all undo steps, and has them from a run that got further than this one."""
        owed = self.history.owed or Owed()
        return self.knows_owed() and (bool(owed.open) or self._last() not in self.asked)

    def missed(self) -> str | None:
        """The step that finished last, if the function has not reached it and may have registered undo steps on its way there."""
        last = self._last()
        return None if last in self.asked or last in self.history.unreached or self.knows_owed() else last

    def is_behind(self) -> bool:
        """Whether an earlier run may have registered undo steps that this one has not come to."""
        if self.unregistered() or self.missed() is not None:
            return True
        waits = self.history.waits.keys() - {RATE_STEP}
        return bool(waits) and not self.knows_owed() and self.asked.isdisjoint(waits)

    def has_reached_all(self) -> bool:
        """Whether the function has called the last finished step, and registered all that it owes."""
        return self._last() in self.asked and not self.unregistered()

    def has_gone_past(self, name: str) -> bool:
        """Whether an earlier run has stored this answer, and then an outcome of another kind."""
        later = dropwhile(name.__ne__, self.history.outcomes)
        return any(self.history.outcomes[step].kind != OutcomeKind.ANSWER for step in later)

    def has_used(self, name: str) -> bool:
        """Whether an earlier run has stored this message, and then another outcome, or has stopped at a later call."""
        owed = self.history.owed or Owed()
        return name in self.history.outcomes and (
            self._last() != name or (owed.after == name and bool(owed.open))
        )

    def was_open(self, name: str) -> bool:
        """Whether an earlier run has made this call and not finished it."""
        history = self.history
        return name in history.waits or name in history.attempts or name in (history.owed or Owed()).open

    def owed(self, *, hung: bool = False) -> Owed:
        """The undo steps of this run and of all before it."""
        latest = (step for step, kind in reversed(self.finished.copy().items()) if kind not in _NO_CALLS)
        unfinished = self.asked.difference(self.history.outcomes, self.finished, self.undos)
        return Owed(
            steps=[*self.undos, *self.unregistered()],
            after=None if self.missed() else next(latest, None) or self._last(),
            open=sorted(unfinished)[:_MOST_OPEN],
            hung=hung,
        )

    def _last(self) -> str | None:
        return next(self._earlier(), None)

    def _earlier(self) -> Iterator[str]:
        """The calls that earlier runs have finished, the latest first, without undo steps."""
        undo_steps = {*self.undos, *(self.history.owed or Owed()).steps}
        for step, outcome in reversed(self.history.outcomes.items()):
            if outcome.kind not in _NO_CALLS and step not in undo_steps:
                yield step
