"""Tracks the calls whose outcomes a requeue has deleted, so that `ctx.patched` still knows how far a task had got."""

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from dura.base.states import OutcomeKind
from dura.records.patch_positions import PatchPosition
from dura.records.step_outcomes import (
    History,
)

MAX_OPEN_CALLS: Final = 20
"""Maximum number of unfinished calls whose names are stored in `Owed.open`."""


class RequeuedCalls:
    """Tracks which requeued calls one run has repeated, and which calls it should still reach.

    `ctx.patched` reads from the order of the stored outcomes whether an earlier run got further than this
    one. A requeue disturbs that order. If `sms` failed and `mail` then succeeded, and the requeue deletes the
    outcome of `sms`, the new outcome of `sms` is stored after that of `mail`.

    `PatchPosition.open` therefore maps each call that was left without an outcome (a "requeued call") to the outcome
    before it. A "position" is an index into `History.outcomes`; a requeued call has that of its predecessor.
    """

    def __init__(self, history: History, place: PatchPosition) -> None:
        self._history, self._place = history, place
        self._positions: dict[str | None, int] = {step: at for at, step in enumerate(history.outcomes)}
        self._passed: int | None = None
        """How far the function has got, judged by the requeued calls that it has just repeated.

        The value is the lowest original position, in `History.outcomes`, of the requeued calls that ended
        since the last `move_on`. It is None if none did.
        """
        self._succeeded: set[str] = set()
        """Names of the requeued calls that have succeeded this time."""

    def note(self, step: str, first_name: str, *, has_failed: bool, moves_on: bool) -> None:
        """Record that a call has ended, to track which of the requeued calls the function has repeated.

        Args:
            step: The call's name.
            first_name: The call's name before any rename. The requeue may have recorded it under that name.
            has_failed: Whether the call has failed. If it has succeeded, the calls in its error handler are
                no longer expected.
            moves_on: Whether this call, if it was not requeued, shows that the function has gone on to other
                work (see `move_on`).
        """
        name = step if step in self._place.open else first_name
        if name in self._place.open:
            position = self._position(name)
            self._passed = position if self._passed is None else min(position, self._passed)
            if not has_failed:
                self._succeeded.add(name)
        elif moves_on:
            self.move_on()

    def move_on(self) -> None:
        """Record that the function has gone on to other work since it last repeated a requeued call.

        `has_just_passed` is then False until another requeued call ends.
        """
        self._passed = None

    def has_just_passed(self) -> bool:
        """Whether the function has just repeated a requeued call, and has not gone on to other work since."""
        return self._passed is not None

    def followers(self) -> Iterable[str]:
        """Return the calls that, before the requeue, came after the calls that the function has just repeated.

        The replay has not caught up with earlier runs until it has reached them. Timers are left out, as are
        calls in error handlers that no longer run.
        """
        if self._passed is None:
            return ()
        outcomes = self._history.outcomes
        later = islice(reversed(outcomes), len(outcomes) - self._passed - 1)
        calls = (step for step in later if outcomes[step].kind != OutcomeKind.TIMER)
        return filter(self.is_expected, chain(calls, self._open_from(self._passed)))

    def left_open(self, replayed: str | None) -> Iterable[str]:
        """Return the calls that a requeue left without an outcome and that originally came after `replayed`.

        `replayed` is the last call for which the function received an old outcome. Calls in error handlers
        that no longer run are left out.
        """
        return filter(self.is_expected, self._open_from(self._position(replayed)))

    def _open_from(self, position: int) -> Iterator[str]:
        return (call for call in self._place.open if self._position(call) >= position)

    def _position(self, step: str | None) -> int:
        """Return the index of a step's outcome in `History.outcomes`, or -1 if it comes before all outcomes.

        A requeued call has the index of the outcome that originally preceded it.
        """
        return self._positions.get(self._place.open.get(step or "", step), -1)

    def is_expected(self, call: str) -> bool:
        """Whether the function should still make this call.

        False for a call in the `except` or `finally` block of a failed call that has now succeeded.
        """
        return self._place.handled.get(call) not in self._succeeded
