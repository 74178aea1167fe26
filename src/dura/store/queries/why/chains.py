"""Follows what tasks wait for to its end, and finds circles.

A task may need all of several things (its children) or any of them (a slot of a key). So its chain leads to the worst of the
former, and to the best of the latter. A task is in a deadlock, or behind one, if no choice leads out of a circle.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dura.records import Cause, Reason

_MOVES: Final = (Cause.RUNNING, Cause.READY)
_CAN_COME: Final = (
    Cause.RATE,
    Cause.DEBOUNCE,
    Cause.TIMER,
    Cause.RETRY,
    Cause.ABANDONED,
    Cause.EVENT,
    Cause.QUESTION,
    Cause.MESSAGE,
    Cause.UNKNOWN,
)
TROUBLE: Final = (
    Cause.WORKER_DIED, Cause.PAUSED, Cause.LEASE_EXPIRED, Cause.CRASHES, Cause.HUNG, Cause.BLOCKED_LOOP, Cause.NOT_TAKEN,
    Cause.SERVING_FAILED, Cause.CANNOT_RUN, Cause.NO_POOL, Cause.DEADLOCK,
)  # fmt: skip
"""The ends that need an operator."""

_RANKS: Final = {cause: rank for rank, cause in enumerate((*_MOVES, *_CAN_COME, *TROUBLE))}


def rank(cause: Cause) -> int:
    """How bad it is if a chain ends with this cause. One that leads to a task which was not read is like `UNKNOWN`."""
    return _RANKS.get(cause, _RANKS[Cause.UNKNOWN])


@dataclass(slots=True)
class Wait:
    """One thing that keeps a task from finishing."""

    reason: Reason
    others: Sequence[str] = ()
    """The tasks that it leads to. An id that is not among the nodes stands for tasks that were not read."""
    needs_all: bool = False


@dataclass(slots=True)
class Node:
    """A task, or many that wait alike."""

    waits: Sequence[Wait]
    needs_all: bool = False
    rank: int = field(default=_RANKS[Cause.DEADLOCK], init=False)
    choice: tuple[Wait, str | None] | None = field(default=None, init=False)
    """The wait that decides its rank, and the task that the chain continues with."""


def decide(nodes: Mapping[str, Node]) -> None:
    """Give each node its rank and its choice. All begin as deadlocked, and get better as ways out are found."""
    waiters: defaultdict[str, list[str]] = defaultdict(list)
    for name, node in nodes.items():
        node.rank, node.choice = _RANKS[Cause.DEADLOCK], None
        for wait in node.waits:
            for other in wait.others:
                waiters[other].append(name)
    undecided = dict.fromkeys(nodes)
    while undecided:
        name, _ = undecided.popitem()
        node = nodes[name]
        outlooks = [_outlook(nodes, wait) for wait in node.waits]
        found, wait, following = (max if node.needs_all else min)(outlooks, key=lambda outlook: outlook[0])
        improves = found < node.rank
        # Of equally good ways, the first that was found stays: a later one may lead back to this task.
        if improves or node.choice is None or _is_outdated(nodes, node):
            node.rank, node.choice = found, (wait, following)
        if improves:
            undecided.update(dict.fromkeys(waiters[name]))


def _outlook(nodes: Mapping[str, Node], wait: Wait) -> tuple[int, Wait, str | None]:
    unread = rank(wait.reason.cause), wait, None
    outlooks = [(nodes[other].rank, wait, other) if other in nodes else unread for other in wait.others]
    return (max if wait.needs_all else min)(outlooks, key=lambda outlook: outlook[0], default=unread)


def _is_outdated(nodes: Mapping[str, Node], node: Node) -> bool:
    """Whether the task that it has chosen has turned out better than another one that it needs."""
    other = node.choice[1] if node.choice else None
    return other is not None and nodes[other].rank != node.rank


def chain(nodes: Mapping[str, Node], first: str) -> tuple[Reason, ...]:
    """The reasons from a node to their end, after `decide`. A circle ends with `DEADLOCK`, for the task that comes again."""
    found: dict[str, Reason] = {}
    name: str | None = first
    while name is not None and name not in found:
        choice = nodes[name].choice
        assert choice is not None, "the nodes are decided"
        found[name], name = choice[0].reason, choice[1]
    if name is None:
        return tuple(found.values())
    circle = list(found.values())[list(found).index(name) :]
    again = circle[0]
    end = Reason(
        cause=Cause.DEADLOCK,
        task_id=again.task_id,
        name=again.name,
        queue=again.queue,
        subject=min(each.task_id for each in circle),
        until=min((each.until for each in circle if each.until), default=None),
        count=len(circle),
    )
    return (*found.values(), end)
