"""Follows the graph of which task waits for which, to find each task's root cause and any deadlock.

A "chain" is the path of reasons from a task to that root cause. A task may need all of several tasks to
finish (its children), or any one of them (the holders of a limit's slots). Its chain follows the worst-off
task in the first case, and the best-off in the second, as `rank` orders them. A task is in a deadlock, or
waits for one, if no choice leads out of a cycle.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dura.records import Cause, Reason

_MOVES: Final = (Cause.RUNNING, Cause.READY)
_CAN_COME: Final = (
    Cause.HELD_BACK,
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
    Cause.WORKER_DIED, Cause.PAUSED, Cause.LEASE_EXPIRED, Cause.CRASHES, Cause.HUNG, Cause.BLOCKED_LOOP,
    Cause.NOT_TAKEN, Cause.SERVING_FAILED, Cause.CANNOT_RUN, Cause.NO_POOL, Cause.DEADLOCK,
)  # fmt: skip
"""The root causes that need an operator's attention."""

_RANKS: Final = {cause: rank for rank, cause in enumerate((*_MOVES, *_CAN_COME, *TROUBLE))}


def rank(cause: Cause) -> int:
    """Return how severe a root cause is, higher being worse. A cause that is not listed ranks as `UNKNOWN`."""
    return _RANKS.get(cause, _RANKS[Cause.UNKNOWN])


@dataclass(slots=True)
class Wait:
    """One thing that keeps a task from finishing."""

    reason: Reason
    others: Sequence[str] = ()
    """The ids of the tasks that are waited for.

    An id that has no `Node` in the graph stands for tasks that were not read from the store.
    """
    needs_all: bool = False


@dataclass(slots=True)
class Node:
    """A node of the wait-for graph: one task, or a group of tasks that wait for the same reason."""

    waits: Sequence[Wait]
    needs_all: bool = False
    rank: int = field(default=_RANKS[Cause.DEADLOCK], init=False)
    choice: tuple[Wait, str | None] | None = field(default=None, init=False)
    """The wait that determines this node's rank, and the id of the next task in the chain, if any."""


def decide(nodes: Mapping[str, Node]) -> None:
    """Set the `rank` and `choice` of every node, by iterating to a fixed point.

    All nodes start as deadlocked. A node's rank improves when a path to a less severe cause is found.
    """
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
        # Among equally good choices, keep the first one found, because a later one may lead back to this
        # task.
        if improves or node.choice is None or _is_outdated(nodes, node):
            node.rank, node.choice = found, (wait, following)
        if improves:
            undecided.update(dict.fromkeys(waiters[name]))


def _outlook(nodes: Mapping[str, Node], wait: Wait) -> tuple[int, Wait, str | None]:
    unread = rank(wait.reason.cause), wait, None
    outlooks = [(nodes[other].rank, wait, other) if other in nodes else unread for other in wait.others]
    return (max if wait.needs_all else min)(outlooks, key=lambda outlook: outlook[0], default=unread)


def _is_outdated(nodes: Mapping[str, Node], node: Node) -> bool:
    """Whether the node's `choice` must be redone, because the chosen task no longer has the node's rank."""
    other = node.choice[1] if node.choice else None
    return other is not None and nodes[other].rank != node.rank


def chain(nodes: Mapping[str, Node], first: str) -> tuple[Reason, ...]:
    """Return the reasons from the node `first` to its root cause. `decide` must have been called.

    If the path has a cycle, the last reason is a `DEADLOCK` for the first task that repeats.
    """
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
