"""A program as a tree, whose nodes keep their identities through every edit."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

STEPS: Final = ("step", "flaky", "transaction")
"""The kinds of calls that have an effect when they finish."""
WAITS: Final = ("sleep", "event", "message", "question")
CONCURRENT: Final = ("gather", "race")
LOOPS: Final = ("loop", "scoped loop")


@dataclass(frozen=True, kw_only=True)
class Node:
    """A statement. Its value, if it has one, is the variable `v{id}`."""

    id: int
    kind: str
    name: str
    was: str | None = None
    is_new: bool = False
    type: str | None = None
    """Of its value; of a spawn or a map, that of the children's results."""
    needs: int | None = None
    """The node whose value it cannot do without: a condition, a number of rounds, or a handle."""
    passes: int | None = None
    """The node whose value it passes to its step, as long as that node comes before it."""
    has_timeout: bool = False
    wording: str = "Go on?"
    blocks: tuple[Block, ...] = ()
    is_removed: bool = False
    """It has no source, and stays in the tree only to mark its position."""


Block = tuple[Node, ...]


class Place(NamedTuple):
    """The true identity of a call in a task: its node, and the rounds of the loops around it."""

    node: int
    rounds: tuple[int, ...]

    def __str__(self) -> str:
        return ".".join(map(str, (self.node, *self.rounds)))


class _Level(NamedTuple):
    """A node on the way to a place, its index in its block, and the block and round in which the way goes on."""

    node: Node
    index: int
    block: int
    round: int = 0


@dataclass(frozen=True, kw_only=True)
class Program:
    is_async: bool
    body: Block
    name: str = "order"
    was: str | None = None
    parameters: str = "note: int"
    """Those after `who` and `patience`."""

    @cached_property
    def nodes(self) -> dict[int, Node]:
        """Those that are not removed, by their ids."""
        return {
            number: way[-1].node
            for number, way in self._ways.items()
            if not any(level.node.is_removed for level in way)
        }

    def around(self, node: int) -> list[Node]:
        """The nodes that contain a node."""
        return [level.node for level in self._ways[node][:-1]]

    def is_in_branch(self, node: int) -> bool:
        return any(each.kind in CONCURRENT for each in self.around(node))

    def precedes(self, first: Place, second: Place) -> bool:
        """Whether a task that makes both calls finishes the first one before it begins the second."""
        for one, other in zip(self._way_to(first), self._way_to(second), strict=False):
            if one.index != other.index:
                return one.index < other.index
            if one.block != other.block and one.node.kind in (*CONCURRENT, "if"):
                return False
            if (one.round, one.block) != (other.round, other.block):
                return (one.round, one.block) < (other.round, other.block)
        return False

    def _way_to(self, place: Place) -> list[_Level]:
        rounds = iter(place.rounds)
        return [
            level._replace(round=next(rounds)) if level.node.kind in LOOPS else level
            for level in self._ways[place.node]
        ]

    @cached_property
    def _ways(self) -> dict[int, tuple[_Level, ...]]:
        return {way[-1].node.id: way for way in _ways_in(self.body, ())}


def _ways_in(block: Block, above: tuple[_Level, ...]) -> Iterator[tuple[_Level, ...]]:
    for index, node in enumerate(block):
        # The step of an `on_exit` follows its block. Any other call comes before the blocks of its node.
        yield (*above, _Level(node, index, 1 if node.kind == "on_exit" else -1))
        for number, inner in enumerate(node.blocks):
            yield from _ways_in(inner, (*above, _Level(node, index, number)))
