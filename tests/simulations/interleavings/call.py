"""A call of one of the threads, and its expected effect at the one or two moments at which it takes place."""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final

from dura import ClaimedTask, DurableEngine
from simulations.reference_model import tasks
from simulations.reference_model.rows import Store
from simulations.reference_model.task_moves import as_returned

LEASE: Final = 60.0


@dataclass
class Reference:
    """The reference model of the store, and its time."""

    store: Store
    now: datetime
    notes: dict[str, Any] = field(default_factory=dict)
    """What the first moment of a call has told the next."""
    locked: tuple[str, ...] = ()
    """The tasks that a claim skips at this moment."""


class OtherwiseError(Exception):
    """The rules give something else than the call gave: it did not take effect at this moment."""


@dataclass(frozen=True)
class Moment:
    """A moment at which a call takes effect."""

    rules: Callable[[Reference, Any], Any]
    """Changes the reference model; given what the call gave, for ids that the engine chose. Of the last one it returns what the call
    gives; an earlier one returns None if the call goes on. An EngineError is what the call raises, and ends it."""
    either: Callable[[Reference, Any], Any] | None = None
    """Another way in which it may take effect."""

    def ways(self) -> list[Callable[[Reference, Any], Any]]:
        return [self.rules] if self.either is None else [self.rules, self.either]


@dataclass(frozen=True)
class Call:
    """A call, by name."""

    what: str
    real: Callable[[DurableEngine], Any]
    moments: tuple[Moment, ...]
    busy: tuple[int, ...] = (0,)
    """How many of the moments may have come if the lock could not be had."""


@dataclass(frozen=True)
class Ended:
    """What an earlier moment of a call returns if the call ends there."""

    value: Any


def one(what: str, real: Callable[[DurableEngine], Any], rules: Callable[[Reference, Any], Any]) -> Call:
    """A call that takes effect at one moment."""
    return Call(what, real, (Moment(rules),))


def either_way(rules: Callable[[Reference, Any, bool], Any]) -> Moment:
    """The moment of a claim, of which the rules leave open whether it looks for what is due."""
    return Moment(
        lambda reference, got: rules(reference, got, True),
        lambda reference, got: rules(reference, got, False),
    )


def claims_by(
    worker: str, lease: float, ceiling: int | None
) -> Callable[[Reference, bool], ClaimedTask | None]:
    """A claim by the rules, which looks for what is due first, or takes what is pending."""

    def claims(reference: Reference, look: bool) -> ClaimedTask | None:
        free = {
            task_id: task
            for task_id, task in reference.store.tasks.items()
            if task_id not in reference.locked
        }
        store, every = reference.store, reference.store.tasks
        store.tasks = free
        found = tasks.claim(
            store,
            reference.now,
            worker=worker,
            lease=lease,
            queues=None,
            ceiling=ceiling,
            look=look,
        )
        store.tasks = every
        if found is None and not look:
            raise OtherwiseError
        return None if found is None else as_returned(*found)

    return claims
