"""The outcomes of an async function in the order in which they were stored, and which of them comes next.

A new outcome is appended once it is committed, so the first run and every replay read the same sequence.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Final

from dura.app.replay.state import Replay
from dura.records.outcomes import Stored
from dura.states import OutcomeKind

_UNORDERED: Final = frozenset({OutcomeKind.SPAWN, OutcomeKind.GROUP})
"""Spawns return before anything else is delivered, in every run."""


class Order:
    """The order in which one call of an async function gets its outcomes."""

    def __init__(self, replay: Replay) -> None:
        history = replay.history
        self._replay = replay
        self._new: dict[str, Stored] = {}
        """What this run has stored, until it is discarded."""
        self._order = [step for step, outcome in history.outcomes.items() if outcome.kind not in _UNORDERED]
        self._positions = {step: position for position, step in enumerate(self._order)}
        self._next = 0
        self._passed = set(history.unreached)
        """Steps that the function has got, has cancelled, or is known not to call."""
        self._wanted: set[str] = set()
        self._heap: list[tuple[int, str]] = []
        """The wanted steps by their positions, and some that are no longer wanted."""

    def outcome(self, step: str) -> Stored | None:
        """The outcome of a step, if it has its place in the order."""
        return self._new.get(step) or self._replay.earlier(step)

    def discard(self, step: str) -> None:
        """Forget a step's outcome: the function has got it, or it does not count any more."""
        self._new.pop(step, None)
        self._replay.withdraw(step)

    def append(self, step: str, outcome: Stored) -> None:
        """Add an outcome that was just stored."""
        self._new[step], self._positions[step] = outcome, len(self._order)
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
        return self._new.get(step) or self._replay.history.outcomes[step]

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
        return None if (outcome := self.outcome(step)) is None else outcome.kind
