"""The outcomes of an async function in the order in which they were stored, and which of them comes next.

A new outcome is appended once it is committed, so the first run and every replay read the same sequence.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Final

from dura.states import OutcomeKind
from dura.store.lifecycle.outcomes import Stored
from dura.store.operations.history import History

_UNORDERED: Final = frozenset({OutcomeKind.SPAWN, OutcomeKind.GROUP})
"""Spawns return before anything else is delivered, in every run."""


class Replay:
    """The outcomes of a task, by the names of their steps."""

    def __init__(self, history: History) -> None:
        self.outcomes = history.outcomes.copy()
        self._order = [step for step, outcome in self.outcomes.items() if outcome.kind not in _UNORDERED]
        self._positions = {step: position for position, step in enumerate(self._order)}
        self._next = 0
        self._passed = set(history.unreached)
        """Steps that the function has got, has cancelled, or is known not to call."""
        self._wanted: set[str] = set()
        self._heap: list[tuple[int, str]] = []
        """The wanted steps by their positions, and some that are no longer wanted."""

    def append(self, step: str, outcome: Stored) -> None:
        """Add an outcome that was just stored."""
        self.outcomes[step], self._positions[step] = outcome, len(self._order)
        self._order.append(step)

    def want(self, step: str) -> None:
        """Note that the function waits for an outcome that exists."""
        self._wanted.add(step)
        heappush(self._heap, (self._positions.get(step, -1), step))

    def drop(self, step: str) -> None:
        """Note that the function does not wait for an outcome any more."""
        self._wanted.discard(step)
        self._passed.add(step)

    def take(self, step: str) -> Stored:
        """Return an outcome for the function. Those before it are not expected any more."""
        self.drop(step)
        self._next = max(self._next, self._positions.get(step, -1) + 1)
        return self.outcomes[step]

    def first_wanted(self) -> str | None:
        """The earliest outcome that the function waits for."""
        heap = self._heap
        while heap and heap[0][1] not in self._wanted:
            heappop(heap)
        return heap[0][1] if heap else None

    def is_next(self, step: str | None) -> bool:
        """Whether the function has passed all outcomes before this one; None stands for the end."""
        position = len(self._order) if step is None else self._positions.get(step, -1)
        while self._next < position and self._order[self._next] in self._passed:
            self._next += 1
        return position <= self._next

    def expected(self) -> str:
        """The outcome that comes first, after `is_next` has returned False."""
        return self._order[self._next]

    def skip_rest(self) -> None:
        """Stop expecting the outcomes that the function has not reached. It still gets them if it does."""
        self._next = len(self._order)

    def is_after_wanted(self, step: str) -> bool:
        """Whether the function waits for an earlier outcome than this one."""
        return bool(self._wanted) and self.is_after(step, self.first_wanted())

    def is_after(self, step: str, other: str | None) -> bool:
        """Whether one outcome comes after another, if there is one."""
        return other is not None and self._positions.get(step, -1) > self._positions.get(other, -1)

    def first_unreached(self) -> str | None:
        """The earliest outcome that the function has not passed, other than a cancellation."""
        unreached = (step for step in self._order if step not in self._passed)
        return next((step for step in unreached if self._kind(step) != OutcomeKind.CANCELLED), None)

    def unreached_timer_before(self, step: str) -> str | None:
        """The timer that has fired just before a cancellation, if the function has not set it."""
        position = self._positions[step]
        while position and self._kind(self._order[position]) == OutcomeKind.CANCELLED:
            position -= 1
        timer = self._order[position]
        is_unreached = timer not in self._passed and timer not in self._wanted
        is_due = is_unreached and not self.is_after_wanted(timer)
        return timer if is_due and self._kind(timer) == OutcomeKind.TIMER else None

    def _kind(self, step: str) -> str | None:
        return self.outcomes[step].kind if step in self.outcomes else None
