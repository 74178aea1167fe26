"""Checks whether the results of concurrent calls, and the store after them, could also come from calls made one after the other.

A call that had returned before another one began comes first. A call that could not get the lock has the effects that its error reports.
On a server, a claim skips locked tasks, so it may miss any of them while another call is under way.
"""

import pickle
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import combinations, product
from typing import Any

from dura import EngineError, StoreBusy
from simulations.interleavings.call import Call, Ended, OtherwiseError, Reference
from simulations.reference_model.rows import Store


@dataclass(frozen=True)
class Made:
    """A call that was made: by whom, from when to when, and what it gave."""

    player: int
    call: Call
    began: int
    ended: int
    moment: datetime
    """The time when it began."""
    got: Any
    skips: bool = False

    def busy(self) -> bool:
        return self.got is StoreBusy or (isinstance(self.got, tuple) and StoreBusy in self.got)

    def __str__(self) -> str:
        return f"player {self.player}, {self.call.what} ({self.began} to {self.ended}): {self.got!r}"


def explained(before: bytes, made: list[Made], after: Store, *, skips: bool) -> bool:
    """Whether there is such an order.

    Args:
        before: The reference before, pickled.
        made: The calls.
        after: The store as it was left.
        skips: Whether claims skip locked tasks.
    """
    start = (0,) * len(made)
    if _follow(before, made, start, after, set()):
        return True
    overlapping = [
        replace(
            one,
            skips=any(
                other is not one and other.began <= one.ended and one.began <= other.ended for other in made
            ),
        )
        for one in made
    ]
    return skips and _follow(before, overlapping, start, after, set())


def _follow(
    pickled: bytes,
    made: list[Made],
    places: tuple[int, ...],
    after: Store,
    tried: set[tuple[tuple[int, ...], bytes]],
) -> bool:
    """Whether the calls, of which so many moments have come, can go on from this reference to the end."""
    if (places, pickled) in tried:
        return False
    tried.add((places, pickled))
    if _may_end(made, places) and _same(pickle.loads(pickled).store, after):
        return True
    for number in _next(made, places):
        call, place = made[number], places[number]
        moment = call.call.moments[place]
        most = len(after.tasks) if call.skips and moment.either else 0
        skipped = [some for size in range(most + 1) for some in combinations(after.tasks, size)]
        for locked, way, early in product(skipped, moment.ways(), (False, True)):
            reference: Reference = pickle.loads(pickled)
            reference.locked = locked
            if early and reference.now <= call.moment:
                continue
            place_then = _moment(reference, call, place, way, early=early)
            if place_then is None:
                continue
            reference.locked = ()
            _learn(reference.store, after)
            then = (*places[:number], place_then, *places[number + 1 :])
            if _follow(pickle.dumps(reference), made, then, after, tried):
                return True
    return False


def _moment(reference: Reference, made: Made, place: int, way: Any, *, early: bool) -> int | None:
    """Let a moment of a call come. Returns how many have come of it then; None: the rules give something else.

    A call may go by the time when it began, though it takes effect when some has passed.
    """
    last = len(made.call.moments)
    if made.busy() and place == max(made.call.busy):
        return None
    passed = reference.now - made.moment if early else timedelta(0)
    reference.now -= passed
    try:
        given = way(reference, made.got)
    except OtherwiseError:
        return None
    except EngineError as error:
        given = Ended(type(error))
    reference.now += passed
    if made.busy():
        return None if isinstance(given, Ended) else place + 1
    if isinstance(given, Ended):
        return last if given.value == made.got else None
    if place + 1 < last:
        return place + 1 if given is None else None
    return last if given == made.got else None


def _may_end(made: list[Made], places: tuple[int, ...]) -> bool:
    return all(_is_over(call, place) for call, place in zip(made, places, strict=True))


def _is_over(made: Made, place: int) -> bool:
    return place in made.call.busy if made.busy() else place == len(made.call.moments)


def _next(made: list[Made], places: tuple[int, ...]) -> Iterator[int]:
    """The calls of which a moment may be next: those before which no other had returned that is not over."""
    left = [number for number, place in enumerate(places) if place < len(made[number].call.moments)]
    for number in sorted(left, key=lambda number: _likely(made[number], places[number])):
        if all(
            made[other].ended >= made[number].began or _is_over(made[other], places[other])
            for other in left
            if other != number
        ):
            yield number


def _likely(made: Made, place: int) -> int:
    """When the moment has probably come: the last one right before the call returned, others as it began."""
    return made.ended if place + 1 == len(made.call.moments) else made.began


def _same(reference: Store, after: Store) -> bool:
    return reference == after and all(
        task.finished_order() == after.tasks[task_id].finished_order()
        for task_id, task in reference.tasks.items()
    )


def _learn(reference: Store, after: Store) -> None:
    """Name the runs that the engine has made by itself."""
    for task, run in reference.runs():
        if not run.run_id and task.task_id in after.tasks:
            runs = after.tasks[task.task_id].runs
            run.run_id = runs[run.attempt - 1].run_id if run.attempt <= len(runs) else ""
