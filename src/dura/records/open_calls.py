"""Tracks a task's position: the calls that it has begun but not finished, and its last finished call.

dura writes nothing before an ordinary step, so no single table lists the open calls. Six sources each know
some of them (see `Source`). `OpenCalls` lists the calls by source, and each reader names the sources that it
needs.

A source can still list a call that has finished, or that the function has left behind. `OpenCalls.names`
includes such calls, and `OpenCalls.current` leaves them out as far as that is recorded. The calls of a past
that a requeue has discarded are in neither.

This is what the sources hold for a task that charges a card, ships the order, and waits for its delivery:

| What happens | What is recorded afterwards |
| --- | --- |
| "charge" finishes. | It has an outcome, and is the last finished call. |
| "ship" takes long, and its worker crashes. | `ACTIVITY` has "ship". A quick step would have left no trace. |
| The next worker calls "ship", which fails permanently. | `ATTEMPTS` and `FAILED_CALLS` have it. Its \
failure is the last finished call. |
| A requeue deletes that failure and the attempts. | `FAILED_CALLS` and `REQUEUE` have "ship". "charge" is \
the last finished call again. |
| "ship" finishes, and the task waits for "delivery". | `WAITS` and `OWED` have "delivery". "ship" is the \
last finished call. |
| A deploy removes that wait, and the task waits for "receipt". | `WAITS` has both, but only "receipt" is current. |
| The task is cancelled, and requeued from scratch. | Only `ATTEMPTS` can still have a call: one whose \
effect is in doubt. |

`store/open_calls.py` reads the sources from the store. A replay has most of them in its
`History`, and only reads the failed calls when it needs them.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple, Protocol

from dura.records.constants import NOT_STEPS
from dura.records.outcomes import History


class Source(Enum):
    """A place in the store that shows that a call has begun.

    `WAITS` and `OWED` list a step by its current name. The other sources list a renamed step by its first
    name.
    """

    WAITS = auto()
    """The table `waits` lists the calls that are waiting. A task's rows are deleted when the task ends."""
    ATTEMPTS = auto()
    """`dura_calls` lists the steps that failed, paused or were abandoned, and `once` and irreversible steps."""
    FAILED_CALLS = auto()
    """The table `dura_failed_calls` lists the steps that have failed.

    A requeue keeps these rows, while it deletes the steps' attempts.
    """
    ACTIVITY = auto()
    """The column `runs.activity` has the slow steps that a worker was executing. It outlasts a crash."""
    OWED = auto()
    """The column `tasks.owed` has some of the calls that were unfinished when a worker last left the task."""
    REQUEUE = auto()
    """The column `tasks.requeued_from` has the calls that a requeue has left without outcomes."""


class OpenWait(NamedTuple):
    """A row of `waits`."""

    event: str
    timeout_at: str | None
    question: str | None
    payload: str | None
    """JSON, if its event has come in time."""


class _HasKind(Protocol):
    """An outcome, of which only the kind matters here."""

    @property
    def kind(self) -> str | None:
        """An `OutcomeKind`; None for a plain value."""


class Outcomes(Protocol):
    """A task's outcomes by step name, in the order in which they were stored."""

    def __getitem__(self, step: str, /) -> _HasKind: ...
    def __contains__(self, step: object, /) -> bool: ...
    def __reversed__(self) -> Iterator[str]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenCalls:
    """The calls that a task has begun, listed by source.

    Asking for a source that was not read raises KeyError.
    """

    outcomes: Outcomes
    by_source: Mapping[Source, Collection[str]]
    left_behind: Mapping[Source, Container[str]]
    """For each source, the calls that the task is known to have moved past."""
    waits: Mapping[str, OpenWait] = field(default_factory=dict)
    """The `waits` row of each call in `WAITS`. This is empty if the object was made by `in_history`."""
    failed_in: Mapping[str, Collection[str]] = field(default_factory=dict)
    """The calls in `FAILED_CALLS`, by the id of the run in which they have failed."""

    @classmethod
    def in_history(cls, history: History) -> OpenCalls:
        """Return the open calls that a replay knows from its history, without reading the store again.

        The result has all sources except `FAILED_CALLS`. It also shows the attempts that the run adds to the
        history later.
        """
        by_source: dict[Source, Collection[str]] = {
            Source.WAITS: history.waits,
            Source.ATTEMPTS: history.attempts,
            Source.ACTIVITY: history.in_progress,
            Source.OWED: () if history.owed is None else history.owed.open,
            Source.REQUEUE: () if history.requeued_from is None else history.requeued_from.open,
        }
        unreached = {step for step, is_unreached in history.waits.items() if is_unreached}
        return cls(outcomes=history.outcomes, by_source=by_source, left_behind={Source.WAITS: unreached})

    def includes(self, name: str, *sources: Source) -> bool:
        """Whether one of these sources lists a call."""
        return any(name in self.by_source[source] for source in sources)

    def names(self, *sources: Source) -> list[str]:
        """Return the calls that these sources list, each once."""
        return list(dict.fromkeys(name for source in sources for name in self.by_source[source]))

    def current(self, *sources: Source) -> list[str]:
        """Return the calls that these sources list and that the task has not left behind, each once."""
        return list(
            dict.fromkeys(
                name
                for source in sources
                for name in self.by_source[source]
                if name not in self.left_behind.get(source, ())
            )
        )

    def last_finished(self, undo_steps: Container[str] = ()) -> str | None:
        """Return the first of `finished_calls`, or None if the task has finished no call."""
        return next(finished_calls(self.outcomes, undo_steps), None)


def finished_calls(outcomes: Outcomes, undo_steps: Container[str] = ()) -> Iterator[str]:
    """Yield the calls that show how far a function has come, the latest first.

    A failed call counts as finished.

    Args:
        outcomes: The task's outcomes, in their order.
        undo_steps: The task's undo steps, which are left out because they do not show the function's
            progress. Only a replay knows all of them.
    """
    for step in reversed(outcomes):
        if outcomes[step].kind not in NOT_STEPS and step not in undo_steps:
            yield step
