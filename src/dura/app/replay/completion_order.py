"""Makes every replay of an async function receive its outcomes in the same order.

Concurrent branches can race, and a replay must see the same winner. A new outcome is therefore appended to a
sequence once it is committed, and the first run and every replay read that sequence.
"""

from heapq import heappop, heappush
from typing import Final

from dura.app.replay.replay import Replay
from dura.base.states import OutcomeKind
from dura.records.step_outcomes import Stored

_UNORDERED: Final = frozenset({OutcomeKind.SPAWN, OutcomeKind.GROUP})
"""Kinds of outcomes whose order a replay need not reproduce.

A spawn always returns before any other outcome is delivered, so it cannot race with them.
"""


class Order:
    """The order in which one execution of an async function receives the outcomes of its calls."""

    def __init__(self, replay: Replay) -> None:
        history = replay.history
        self._replay = replay
        self._new: dict[str, Stored] = {}
        """The outcomes that this run has stored and not yet discarded, by step name."""
        self._order = [step for step, outcome in history.outcomes.items() if outcome.kind not in _UNORDERED]
        self._positions = {step: position for position, step in enumerate(self._order)}
        self._next = 0
        self._passed = set(history.unreached)
        """Steps whose outcomes no longer hold up the delivery of later outcomes.

        The function has received these outcomes, has cancelled the calls, or is known not to make them.
        """
        self._wanted: set[str] = set()
        self._heap: list[tuple[int, str]] = []
        """Heap of (position, step) for the outcomes that the function waits for. It may have stale entries."""

    def outcome(self, step: str) -> Stored | None:
        """Return the outcome that this or an earlier run has stored for a step, or None if there is none."""
        return self._new.get(step) or self._replay.earlier(step)

    def discard(self, step: str) -> None:
        """Forget a step's outcome, because the function has received it or it is no longer valid."""
        self._new.pop(step, None)
        self._replay.withdraw(step)

    def append(self, step: str, outcome: Stored) -> None:
        """Add an outcome that was just committed to the end of the order."""
        self._new[step], self._positions[step] = outcome, len(self._order)
        self._order.append(step)

    def want(self, step: str) -> None:
        """Record that the function waits for the outcome of `step`, which is already stored."""
        self._wanted.add(step)
        heappush(self._heap, (self._positions.get(step, -1), step))

    def drop(self, step: str) -> None:
        """Record that the function no longer waits for the outcome of `step`."""
        self._wanted.discard(step)
        self._passed.add(step)

    def take(self, step: str) -> Stored:
        """Return a step's outcome for delivery to the function.

        From now on, outcomes that were stored before this one no longer hold up the delivery of later ones.
        """
        self.drop(step)
        self._next = max(self._next, self._positions.get(step, -1) + 1)
        return self._new.get(step) or self._replay.history.outcomes[step]

    def first_wanted(self) -> str | None:
        """Return the step with the earliest stored outcome that the function waits for, or None."""
        heap = self._heap
        while heap and heap[0][1] not in self._wanted:
            heappop(heap)
        return heap[0][1] if heap else None

    def is_next(self, step: str | None) -> bool:
        """Whether it is the turn of `step` to get its outcome, because no earlier outcome is still to be delivered.

        If `step` is None, return whether no outcome at all is still to be delivered.
        """
        position = len(self._order) if step is None else self._positions.get(step, -1)
        while self._next < position and self._order[self._next] in self._passed:
            self._next += 1
        return position <= self._next

    def expected(self) -> str:
        """Return the step whose outcome must be delivered next. Only valid after `is_next` has returned False."""
        return self._order[self._next]

    def skip_rest(self) -> None:
        """Stop holding up new outcomes for the stored ones that the function has not reached.

        The function still gets such a stored outcome if it makes the call later.
        """
        self._next = len(self._order)

    def is_after_wanted(self, step: str) -> bool:
        """Whether the function is waiting for an outcome that was stored before that of `step`."""
        return bool(self._wanted) and self.is_after(step, self.first_wanted())

    def is_after(self, step: str, other: str | None) -> bool:
        """Whether the outcome of `step` was stored after that of `other`. False if `other` is None."""
        return other is not None and self._positions.get(step, -1) > self._positions.get(other, -1)

    def first_unreached(self) -> str | None:
        """Return the first step whose stored outcome the function has yet to receive, or None.

        Cancelled calls are ignored, as are calls that the function is known not to make.
        """
        unreached = (step for step in self._order if step not in self._passed)
        return next((step for step in unreached if self._kind(step) != OutcomeKind.CANCELLED), None)

    def unreached_timer_before(self, step: str) -> str | None:
        """Return the timer that seems to have cancelled `step` in an earlier run, if this replay has not set it.

        That is a timer whose outcome was stored directly before the cancellation. Returns None if there is no
        such timer, or if the function still waits for an older outcome.
        """
        position = self._positions[step]
        while position and self._kind(self._order[position]) == OutcomeKind.CANCELLED:
            position -= 1
        timer = self._order[position]
        is_unreached = timer not in self._passed and timer not in self._wanted
        is_due = is_unreached and not self.is_after_wanted(timer)
        return timer if is_due and self._kind(timer) == OutcomeKind.TIMER else None

    def _kind(self, step: str) -> str | None:
        return None if (outcome := self.outcome(step)) is None else outcome.kind
