"""Getting past calls that a task has never made, on the way to the undo steps that it owes.

A deploy may have inserted a step before them. A task that is being undone must have no new effects, so that step is skipped, and a
placeholder stands for its result. If the function needs the real result, it stops there.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NoReturn

from dura.app.replay.state import Memory
from dura.app.steps import Undo
from dura.store.lifecycle.outcomes import Stored
from dura.store.operations.history import Owed

SKIPPED: Final = Stored(None, kind="skipped")
"""The outcome of a skipped call. It is never stored."""

_MOST_IN_A_ROW: Final = 100
"""Calls that are skipped without reaching one that has an outcome. The function may be in an endless loop."""

_USES: Final = """
    getattr getitem setitem iter len contains call bool int float index str format hash eq ne lt le gt ge neg abs round
    add radd sub rsub mul rmul truediv rtruediv floordiv rfloordiv mod rmod and rand or ror enter fspath
"""


class Placeholder:
    """The result of a skipped call. It can be passed on; any other use calls `used`."""

    def __init__(self, used: Callable[[], NoReturn]) -> None:
        self._used = used

    def _use(self, *_: Any, **__: Any) -> NoReturn:
        self._used()


for _name in _USES.split():
    setattr(Placeholder, f"__{_name}__", Placeholder._use)  # noqa: SLF001


class Skipping:
    """The calls that one run has skipped."""

    def __init__(self, memory: Memory, may_run: list[str]) -> None:
        self.may_run = may_run
        """The steps that an operator has allowed to run instead."""
        self.needs: str | None = None
        """A skipped call without whose result the function could not go on."""
        self.is_unsure = False
        """Whether an undo step was left out that may be owed."""
        self.inserted: list[str] = []
        """The skipped calls that come before the place where the task had stopped."""
        self._memory = memory
        self._owed = set((memory.history.owed or Owed()).steps)
        self._in_a_row: list[str] = []
        self._is_past_the_end = False

    def skips(self, name: str) -> bool:
        """Skip a call without an outcome, if there may be undo steps behind it."""
        memory = self._memory
        is_past_the_end = self._is_past_the_end or memory.was_open(name)
        if not memory.is_behind() or (is_past_the_end and not memory.unreached()):
            return False
        self._is_past_the_end = is_past_the_end
        self._in_a_row.append(name)
        if not is_past_the_end:
            self.inserted.append(name)
        return len(self._in_a_row) <= _MOST_IN_A_ROW

    def reached_outcome(self) -> None:
        """Note that a call has returned what an earlier run has stored."""
        self._in_a_row.clear()

    def is_owed(self, undo: Undo) -> bool:
        """Whether an undo step counts. One that follows a skipped call may belong to that."""
        uses_skipped = any(type(each) is Placeholder for each in (*undo.args, *undo.kwargs.values()))
        if undo.step in self._owed:
            return True
        if self._in_a_row and not (uses_skipped or self._is_past_the_end or self._memory.knows_owed()):
            self.is_unsure, self.needs = True, self.needs or self._in_a_row[-1]
        return not (self._in_a_row or uses_skipped)
